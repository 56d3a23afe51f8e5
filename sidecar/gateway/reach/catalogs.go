package reach

// relationPrefix tells the number of a relation from that of a routine, as in standby.Rows.
const relationPrefix = "r"

const (
	class = `'pg_catalog.pg_class'::pg_catalog.regclass`
	proc  = `'pg_catalog.pg_proc'::pg_catalog.regclass`
)

// objectRows are those of Rows that change with the schema. The bits in them are those of sqltext.Action.
const objectRows = `
	SELECT 'stands', '` + relationPrefix + `' || c.oid::pg_catalog.text, c.relname::pg_catalog.text, n.nspname::pg_catalog.text,
			pg_catalog.concat(c.relkind, CASE WHEN c.relrowsecurity THEN ' secured' END)
		FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
		WHERE c.oid >= 16384 AND c.relkind IN ('r', 'p', 'v', 'm', 'f', 'S') AND c.relpersistence <> 't' AND n.nspname <> 'quorate'
	UNION ALL SELECT 'callable', p.oid::pg_catalog.text, p.proname::pg_catalog.text, n.nspname::pg_catalog.text, p.proargtypes::pg_catalog.text
		FROM pg_catalog.pg_proc p JOIN pg_catalog.pg_namespace n ON n.oid = p.pronamespace WHERE p.oid >= 16384
	UNION ALL SELECT 'path', p.oid::pg_catalog.text, '', COALESCE(s.path, '` + ofRole + `'), '' FROM pg_catalog.pg_proc p, LATERAL (
		SELECT (SELECT pg_catalog.substr(c, 13) FROM pg_catalog.unnest(p.proconfig) c WHERE pg_catalog.starts_with(c, 'search_path='))) s (path)
		WHERE p.oid >= 16384 AND (s.path IS NOT NULL OR p.prosecdef)
	UNION ALL SELECT 'child', '` + relationPrefix + `' || i.inhparent::pg_catalog.text, '', '', '` + relationPrefix + `' || i.inhrelid::pg_catalog.text FROM pg_catalog.pg_inherits i
		WHERE (SELECT c.relkind NOT IN ('i', 'I') AND c.relpersistence <> 't' FROM pg_catalog.pg_class c WHERE c.oid = i.inhrelid)
	UNION ALL SELECT 'cascades', '` + relationPrefix + `' || k.confrelid::pg_catalog.text, '',
			(CASE WHEN k.confupdtype IN ('a', 'r') THEN 0 ELSE 16 END + CASE WHEN k.confdeltype IN ('a', 'r') THEN 0 ELSE 8 END)::pg_catalog.text,
			'` + relationPrefix + `' || k.conrelid::pg_catalog.text
		FROM pg_catalog.pg_constraint k WHERE k.contype = 'f' AND (k.confupdtype NOT IN ('a', 'r') OR k.confdeltype NOT IN ('a', 'r'))
	UNION ALL SELECT o.kind, '` + relationPrefix + `' || o.relation::pg_catalog.text, '', o.writes::pg_catalog.text,
			pg_catalog.concat(CASE WHEN d.refclassid = ` + class + ` THEN '` + relationPrefix + `' END, d.refobjid) FROM (
		SELECT 'fires', t.tableoid, t.oid, t.tgrelid, t.tgtype::pg_catalog.int4 & 60 FROM pg_catalog.pg_trigger t WHERE NOT t.tgisinternal AND t.tgenabled IN ('O', 'A')
		UNION ALL SELECT 'fires', a.tableoid, a.oid, a.adrelid, 4 FROM pg_catalog.pg_attrdef a
		UNION ALL SELECT 'fires', k.tableoid, k.oid, k.conrelid, 20 FROM pg_catalog.pg_constraint k WHERE k.contype = 'c' AND k.conrelid <> 0
		UNION ALL SELECT 'checks', p.tableoid, p.oid, p.polrelid, CASE p.polcmd WHEN 'a' THEN 4 WHEN 'd' THEN 8 ELSE 18 END FROM pg_catalog.pg_policy p WHERE p.polcmd IN ('a', 'w', 'd')
		UNION ALL SELECT 'rewrites', w.tableoid, w.oid, w.ev_class, CASE w.ev_type WHEN '2' THEN 16 WHEN '3' THEN 4 ELSE 8 END FROM pg_catalog.pg_rewrite w
			WHERE w.oid >= 16384 AND w.ev_type <> '1'
		) o (kind, class, object, relation, writes) JOIN pg_catalog.pg_depend d ON d.classid = o.class AND d.objid = o.object
		WHERE d.refobjid >= 16384 AND (d.refclassid = ` + proc + ` OR o.kind <> 'fires' AND d.refclassid = ` + class + `)
	UNION ALL SELECT DISTINCT 'transition', '', r.name::pg_catalog.text, '', '' FROM pg_catalog.pg_trigger t, LATERAL (VALUES (t.tgoldtable), (t.tgnewtable)) r (name)
		WHERE r.name IS NOT NULL
	UNION ALL SELECT 'schema', '', n.nspname::pg_catalog.text, '', pg_catalog.concat(n.nspowner, n.nspacl) FROM pg_catalog.pg_namespace n WHERE NOT pg_catalog.starts_with(n.nspname, 'pg_')`

// Digest is an expression that changes with these. The rows of kind schema are only for it: a search path depends on privileges.
const Digest = `(SELECT pg_catalog.sum(pg_catalog.hashtextextended(pg_catalog.concat(r), 0)) FROM (` + objectRows + `) r)`

// Rows continues the question of a survey with the rows that Findings takes beside those of standby.Rows. It locks no table.
const Rows = `
	UNION ALL SELECT * FROM (` + objectRows + `) r
	UNION ALL SELECT 'stored', s.number, '', '', pg_catalog.concat(
			CASE WHEN s.tree OPERATOR(pg_catalog.~) ':commandType [2-5] ' THEN 'writes ' END,
			CASE WHEN s.tree OPERATOR(pg_catalog.~) ':hasForUpdate true ' THEN 'locks ' END,
			CASE WHEN s.tree OPERATOR(pg_catalog.~) ':hasSubLinks true |:cteList [(]' THEN 'nested ' END) FROM (
		SELECT '` + relationPrefix + `' || w.ev_class::pg_catalog.text, w.ev_action::pg_catalog.text FROM pg_catalog.pg_rewrite w WHERE w.oid >= 16384 AND w.ev_type = '1'
		UNION ALL SELECT p.oid::pg_catalog.text, p.prosqlbody::pg_catalog.text FROM pg_catalog.pg_proc p WHERE p.oid >= 16384 AND p.prosqlbody IS NOT NULL) s (number, tree)
	UNION ALL SELECT 'word', '', w.word, '', '' FROM (
		SELECT p.proname::pg_catalog.text FROM pg_catalog.pg_proc p WHERE p.oid < 16384 OR p.pronamespace = 11
		UNION SELECT t.typname::pg_catalog.text FROM pg_catalog.pg_type t WHERE t.typrelid = 0 AND t.typcategory <> 'A'
		UNION SELECT k.word FROM pg_catalog.pg_get_keywords() k) w (word)`

// Question asks the server of a session for what Session.Learn takes. Names are the server's bytes, as in a survey.
const Question = `SELECT 'isolation', pg_catalog.current_setting('default_transaction_isolation'), 0
	UNION ALL SELECT r.kind, pg_catalog.encode(pg_catalog.convert_to(r.name::pg_catalog.text, pg_catalog.current_setting('server_encoding')), 'hex'), r.n FROM (
		SELECT 'schema', s.name, s.n FROM pg_catalog.unnest(pg_catalog.current_schemas(false)) WITH ORDINALITY s (name, n)
		UNION ALL SELECT CASE WHEN c.relkind OPERATOR(pg_catalog.=) 'v' OR c.relhassubclass OR c.relhastriggers THEN 'view' ELSE 'table' END, c.relname, 0
			FROM pg_catalog.pg_depend d JOIN pg_catalog.pg_class c ON c.oid OPERATOR(pg_catalog.=) d.objid AND c.tableoid OPERATOR(pg_catalog.=) d.classid
			WHERE pg_catalog.pg_my_temp_schema() OPERATOR(pg_catalog.<>) 0 AND d.refclassid OPERATOR(pg_catalog.=) 'pg_catalog.pg_namespace'::pg_catalog.regclass
				AND d.refobjid OPERATOR(pg_catalog.=) pg_catalog.pg_my_temp_schema()) r (kind, name, n)
	ORDER BY 3`
