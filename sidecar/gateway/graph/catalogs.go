package graph

// These are the questions to the catalogs. Each row has a kind, the number of an object, a name, a text and a detail. The row of an
// edge has the number of its end as the detail, and bits of sqltext.Action as the text. The number of a relation begins with r.

const (
	// partOIDs is the size of a part. The server assigns OIDs in order, so the objects of one migration lie in few parts.
	partOIDs = "256"

	class    = `'pg_catalog.pg_class'::pg_catalog.regclass`
	proc     = `'pg_catalog.pg_proc'::pg_catalog.regclass`
	encoding = `pg_catalog.current_setting('server_encoding')`

	// inPart ends a condition on the OID of the object that a row belongs to.
	inPart = ` BETWEEN b.first AND b.last`

	// relations are the relations c that a statement can name, with their schemas n. A temporary one counts only if it may lead to others.
	relations = `pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace AND c.relkind IN ('r', 'p', 'v', 'm', 'f', 'S')
		AND n.nspname <> 'pg_catalog' AND (c.relpersistence <> 't' OR c.relhastriggers OR c.relhasrules)`
	// routines are the routines p, with their schemas n.
	routines = `pg_catalog.pg_proc p JOIN pg_catalog.pg_namespace n ON n.oid = p.pronamespace`
	// ofUser is true of a routine p that belongs neither to PostgreSQL nor to Quorate.
	ofUser = `p.oid >= 16384 AND n.nspname NOT IN ('quorate', 'quorate_fence')`
	// language is the name of the language of p, and compiled is true if its source cannot be SQL or contain any.
	language = `(SELECT l.lanname::pg_catalog.text FROM pg_catalog.pg_language l WHERE l.oid = p.prolang)`
	compiled = language + ` IN ('c', 'internal')`
	// extension is the name of the extension that p belongs to.
	extension = `(SELECT e.extname FROM pg_catalog.pg_depend d JOIN pg_catalog.pg_extension e ON e.oid = d.refobjid
		WHERE d.classid = ` + proc + ` AND d.objid = p.oid AND d.deptype = 'e' LIMIT 1)`
	// definesView is true of a rule w that defines a view of the application.
	definesView = `w.oid >= 16384 AND w.ev_type = '1' AND EXISTS (SELECT FROM ` + relations + `
		WHERE c.oid = w.ev_class AND c.relkind = 'v' AND n.nspname <> 'quorate' OFFSET 0)`
	// ownXmin is true of a rule w whose view has a column of that name.
	ownXmin = `EXISTS (SELECT FROM pg_catalog.pg_attribute a WHERE a.attrelid = w.ev_class AND a.attname = 'xmin' AND a.attnum > 0 OFFSET 0)`
	// cascades is true of a constraint k that is a foreign key with an action.
	cascades = `k.contype = 'f' AND (k.confupdtype NOT IN ('a', 'r') OR k.confdeltype NOT IN ('a', 'r'))`
	// isWord is true of a type t whose name may stand before a parenthesis.
	isWord = `t.typrelid = 0 AND t.typcategory <> 'A'`
)

// These lists have a text for each row of the catalogs that the rows of a part depend on, with the OID that decides the part.
// A row of a catalog gets another xmin whenever it changes.
const (
	// relationVersions and objectVersions are for objectRows. The defaults of arguments are printed, with the names of what they call.
	relationVersions = `SELECT c.oid, pg_catalog.concat('c', c.xmin, ' ', n.nspname) FROM ` + relations + `
		UNION ALL SELECT inhrelid, pg_catalog.concat('i', inhparent) FROM pg_catalog.pg_inherits`
	objectVersions = `
		UNION ALL SELECT p.oid, pg_catalog.concat('p', p.xmin, ' ', n.nspname) FROM ` + routines + ` WHERE p.oid >= 16384
		UNION ALL SELECT d.objid, pg_catalog.concat('d', d.refobjid, ' ',
				(SELECT pg_catalog.concat(p.xmin, ' ', n.nspname) FROM ` + routines + ` WHERE p.oid = d.refobjid))
			FROM pg_catalog.pg_depend d WHERE d.classid = ` + proc + ` AND d.objid >= 16384 AND (d.refclassid = ` + proc + ` OR d.deptype = 'e')
		UNION ALL SELECT ev_class, pg_catalog.concat('w', oid, ' ', xmin) FROM pg_catalog.pg_rewrite WHERE oid >= 16384
		UNION ALL SELECT tgrelid, pg_catalog.concat('g', oid, ' ', xmin) FROM pg_catalog.pg_trigger WHERE NOT tgisinternal
		UNION ALL SELECT polrelid, pg_catalog.concat('o', oid, ' ', xmin) FROM pg_catalog.pg_policy
		UNION ALL SELECT adrelid, pg_catalog.concat('a', oid, ' ', xmin) FROM pg_catalog.pg_attrdef
		UNION ALL SELECT GREATEST(k.conrelid, k.contypid), pg_catalog.concat('k', k.oid, ' ', k.xmin) FROM pg_catalog.pg_constraint k
			WHERE k.contype = 'c' OR ` + cascades
	// readerVersions is for readerRows.
	readerVersions = `
		UNION ALL SELECT oid, xmin::pg_catalog.text FROM pg_catalog.pg_proc WHERE oid < 16384
		UNION ALL SELECT w.ev_class, 'x' FROM pg_catalog.pg_rewrite w WHERE w.oid >= 16384 AND ` + ownXmin + `
		UNION ALL SELECT t.oid, pg_catalog.concat('t', t.xmin) FROM pg_catalog.pg_type t WHERE ` + isWord + `
		UNION ALL SELECT oid, pg_catalog.concat('n', xmin) FROM pg_catalog.pg_namespace`
)

// sumOfVersions combines such texts v. The second term stands for what all parts depend on. Two servers may have the same OIDs and
// transaction ids, as may a database and the copy that has replaced it. The path of a catalog has the OID of its database, and
// needs no right to read pg_database.
const sumOfVersions = `COALESCE(pg_catalog.sum(pg_catalog.hashtextextended(v.version, v.owner::pg_catalog.int8)), 0)
	+ (SELECT pg_catalog.hashtextextended(pg_catalog.concat(
		EXTRACT(epoch FROM pg_catalog.pg_postmaster_start_time()), ' ', pg_catalog.pg_relation_filepath('pg_catalog.pg_language'), ' ',
		pg_catalog.array_agg(pg_catalog.concat(oid, lanname) ORDER BY oid)), 0) FROM pg_catalog.pg_language)`

// writesMatter is true if a write to some table may change a session or another server. Otherwise ReadDeep needs no relation.
const writesMatter = `(EXISTS (SELECT FROM pg_catalog.pg_trigger WHERE NOT tgisinternal) OR EXISTS (SELECT FROM pg_catalog.pg_foreign_table))`

// DeepVersion asks for a text that changes with all that ReadDeep reads, and with the encoding of the session that asks. Each session
// asks for it when it moves.
const DeepVersion = `SELECT pg_catalog.concat(pg_catalog.current_setting('client_encoding'), ' ', ` + sumOfVersions + `) FROM (
	SELECT * FROM (` + relationVersions + `) r WHERE ` + writesMatter + objectVersions + `
	UNION ALL SELECT oid, xmin::pg_catalog.text FROM pg_catalog.pg_type WHERE typdefaultbin IS NOT NULL
	UNION ALL SELECT oid, xmin::pg_catalog.text FROM pg_catalog.pg_event_trigger
	UNION ALL SELECT setrole, xmin::pg_catalog.text FROM pg_catalog.pg_db_role_setting) v (owner, version)`

// statelessExtensions have volatile functions in C, none of which leaves anything in a session that a later
// statement relies on, or has an effect outside the database.
const statelessExtensions = `'pgcrypto', 'uuid-ossp', 'pg_stat_statements', 'pgstattuple', 'pg_buffercache', 'pg_prewarm', 'pg_visibility',
	'pg_freespacemap', 'amcheck', 'pageinspect', 'hstore', 'intarray', 'citext', 'ltree', 'vector', 'moddatetime', 'insert_username', 'autoinc', 'refint'`

// textArguments lists the arguments of a routine p whose values can be SQL or the name of a routine. The values of numbers,
// truth values, times, UUIDs and the names of other objects cannot.
const textArguments = `(SELECT pg_catalog.string_agg(pg_catalog.quote_ident(COALESCE(a.name, '')), ' ')
	FROM ROWS FROM (pg_catalog.unnest(COALESCE(p.proallargtypes, p.proargtypes::pg_catalog.oid[])),
		pg_catalog.unnest(p.proargnames), pg_catalog.unnest(p.proargmodes)) a (type, name, mode)
	WHERE COALESCE(a.mode, 'i') IN ('i', 'b', 'v') AND (a.type = ANY ('{regproc,regprocedure}'::pg_catalog.regtype[])
		OR a.type <> 'pg_catalog.uuid'::pg_catalog.regtype AND (SELECT t.typcategory NOT IN ('N', 'B', 'D', 'T') FROM pg_catalog.pg_type t WHERE t.oid = a.type)))`

// objectRows has the objects of a part b, the texts of its routines with their languages, and the edges. A routine may have several
// texts. The edge from a parent or from a referenced table belongs to the other table, so a new table leaves older parts alone.
const objectRows = `
	UNION ALL SELECT CASE WHEN c.relpersistence = 't' THEN 'temporary' WHEN c.oid < 16384 OR n.nspname = 'quorate' THEN 'system' ELSE 'stands' END,
			'r' || c.oid::pg_catalog.text, c.relname::pg_catalog.text, n.nspname::pg_catalog.text,
			pg_catalog.concat(c.relkind, CASE WHEN c.relrowsecurity THEN ' secured' END)
		FROM ` + relations + ` WHERE b.with_relations AND c.oid` + inPart + `
	UNION ALL SELECT r.kind, p.oid::pg_catalog.text, r.name, r.text, r.detail FROM ` + routines + `, LATERAL (
			SELECT 'callable', p.proname::pg_catalog.text, n.nspname::pg_catalog.text, p.proargtypes::pg_catalog.text
			UNION ALL SELECT 'routine', '', p.prosrc, ` + language + ` WHERE ` + ofUser + ` AND NOT ` + compiled + `
			UNION ALL SELECT 'routine', '', 'SELECT ' || pg_catalog.pg_get_expr(p.proargdefaults, 0), 'sql' WHERE p.proargdefaults IS NOT NULL AND ` + ofUser + `
			UNION ALL SELECT 'routine', '', pg_catalog.concat('SELECT ', p.proconfig), 'sql' WHERE p.proconfig IS NOT NULL AND ` + ofUser + ` AND NOT ` + compiled + `
			UNION ALL SELECT 'routine', '', 'SELECT set_config($1, $2, $3)', 'sql' WHERE p.prosrc = 'set_config_by_name' OR p.prokind = 'a' AND EXISTS (
				SELECT FROM pg_catalog.pg_aggregate WHERE aggfnoid::pg_catalog.oid = p.oid AND 2078 IN (aggtransfn::pg_catalog.oid, aggfinalfn::pg_catalog.oid))
			UNION ALL SELECT 'executes', pg_catalog.concat(` + textArguments + `), p.prosrc, (` + extension + ` IS NOT NULL)::pg_catalog.text
				WHERE ` + ofUser + ` AND ` + language + ` = 'plpgsql' AND pg_catalog.strpos(pg_catalog.lower(p.prosrc COLLATE pg_catalog."C"), 'execute') > 0
			UNION ALL SELECT 'compiled', p.proname::pg_catalog.text, '', '' WHERE p.provolatile = 'v' AND p.prokind <> 'a' AND ` + ofUser + ` AND ` + compiled + `
				AND COALESCE(` + extension + `, '') NOT IN (` + statelessExtensions + `)
			OFFSET 0) r (kind, name, text, detail) WHERE p.oid >= 16384 AND p.oid` + inPart + `
	UNION ALL SELECT 'child', 'r' || i.inhparent::pg_catalog.text, '', '', 'r' || i.inhrelid::pg_catalog.text FROM pg_catalog.pg_inherits i
		WHERE i.inhrelid` + inPart + ` AND (SELECT c.relkind NOT IN ('i', 'I') AND c.relpersistence <> 't' FROM pg_catalog.pg_class c WHERE c.oid = i.inhrelid)
	UNION ALL SELECT 'cascades', 'r' || k.confrelid::pg_catalog.text, '',
			(CASE WHEN k.confupdtype IN ('a', 'r') THEN 0 ELSE 16 END + CASE WHEN k.confdeltype IN ('a', 'r') THEN 0 ELSE 8 END)::pg_catalog.text,
			'r' || k.conrelid::pg_catalog.text
		FROM pg_catalog.pg_constraint k WHERE k.conrelid` + inPart + ` AND ` + cascades + `
	UNION ALL SELECT o.kind, COALESCE('r' || o.relation::pg_catalog.text, o.object::pg_catalog.text), o.name, o.writes::pg_catalog.text, d.used FROM (
		SELECT 'fires', 'trigger', t.tableoid, t.oid, t.tgrelid, CASE WHEN t.tgenabled IN ('O', 'A') THEN t.tgtype::pg_catalog.int4 & 60 ELSE 0 END
			FROM pg_catalog.pg_trigger t WHERE t.tgrelid` + inPart + ` AND NOT t.tgisinternal
		UNION ALL SELECT 'fires', '', a.tableoid, a.oid, a.adrelid, 4 FROM pg_catalog.pg_attrdef a WHERE a.adrelid` + inPart + `
		UNION ALL SELECT 'fires', '', k.tableoid, k.oid, k.conrelid, 20 FROM pg_catalog.pg_constraint k
			WHERE k.conrelid` + inPart + ` AND k.contype = 'c' AND k.conrelid <> 0
		UNION ALL SELECT 'checks', '', p.tableoid, p.oid, p.polrelid, CASE p.polcmd WHEN 'a' THEN 4 WHEN 'd' THEN 8 ELSE 18 END FROM pg_catalog.pg_policy p
			WHERE p.polrelid` + inPart + ` AND p.polcmd IN ('a', 'w', 'd')
		UNION ALL SELECT 'uses', '', p.tableoid, p.oid, p.polrelid, 0 FROM pg_catalog.pg_policy p
			WHERE p.polrelid` + inPart + ` AND p.polcmd IN ('r', '*') AND (SELECT c.relrowsecurity FROM pg_catalog.pg_class c WHERE c.oid = p.polrelid)
		UNION ALL SELECT CASE w.ev_type WHEN '1' THEN 'uses' ELSE 'rewrites' END, '', w.tableoid, w.oid, w.ev_class,
				CASE w.ev_type WHEN '2' THEN 16 WHEN '3' THEN 4 WHEN '4' THEN 8 ELSE 0 END
			FROM pg_catalog.pg_rewrite w WHERE w.ev_class` + inPart + ` AND (w.oid >= 16384 AND w.ev_type <> '1' OR ` + definesView + `)
		UNION ALL SELECT CASE WHEN p.prosqlbody IS NULL OR n.nspname = 'quorate' THEN 'depends' ELSE 'uses' END, '', p.tableoid, p.oid, NULL, 0
			FROM ` + routines + ` WHERE p.oid >= 16384 AND p.oid` + inPart + `
		) o (kind, name, class, object, relation, writes), LATERAL (
			SELECT DISTINCT u.used FROM pg_catalog.pg_depend d, LATERAL (VALUES (pg_catalog.concat(CASE WHEN d.refclassid = ` + class + ` THEN 'r' END, d.refobjid)),
				(CASE WHEN o.kind = 'uses' AND d.refobjsubid = -2 AND d.refobjid IS DISTINCT FROM o.relation THEN 'xmin' END)) u (used)
			WHERE d.classid = o.class AND d.objid = o.object AND u.used IS NOT NULL
				AND (d.refclassid = ` + proc + ` OR d.refclassid = ` + class + ` AND o.kind NOT IN ('fires', 'depends'))) d
	UNION ALL SELECT 'utf8', '', '', '', '' WHERE b.first = 0 AND ` + encoding + ` = 'UTF8'`

// readerRows has what else the statements of a session are judged by. The rows of kind schema only make the graph another one, so
// that sessions ask for their search paths again: those depend on privileges.
const readerRows = `
	UNION ALL SELECT 'is', 'r' || c.oid::pg_catalog.text, '', '', 'unlogged' FROM ` + relations + `
		WHERE c.oid` + inPart + ` AND c.relpersistence = 'u' AND c.relkind = 'r' AND n.nspname <> 'quorate'
	UNION ALL SELECT 'is', 'r' || w.ev_class::pg_catalog.text, '', '', CASE w.ev_type WHEN '1' THEN 'xmin' ELSE 'ruled' END FROM pg_catalog.pg_rewrite w
		WHERE w.ev_class` + inPart + ` AND w.oid >= 16384 AND (w.ev_type <> '1' OR ` + ownXmin + `)
	UNION ALL SELECT 'stored', s.number, '', '', pg_catalog.concat(
			CASE WHEN s.tree OPERATOR(pg_catalog.~) ':commandType [2-5] ' THEN 'writes ' END,
			CASE WHEN s.tree OPERATOR(pg_catalog.~) ':hasForUpdate true ' THEN 'locks ' END,
			CASE WHEN s.tree OPERATOR(pg_catalog.~) ':hasSubLinks true |:cteList [(]' THEN 'nested ' END,
			CASE WHEN s.tree OPERATOR(pg_catalog.~) ':funcid 3036 ' THEN 'notifies ' END) FROM (
		SELECT 'r' || w.ev_class::pg_catalog.text, w.ev_action::pg_catalog.text FROM pg_catalog.pg_rewrite w WHERE w.ev_class` + inPart + ` AND ` + definesView + `
		UNION ALL SELECT p.oid::pg_catalog.text, p.prosqlbody::pg_catalog.text FROM ` + routines + `
			WHERE p.oid` + inPart + ` AND p.oid >= 16384 AND p.prosqlbody IS NOT NULL AND n.nspname <> 'quorate') s (number, tree)
	UNION ALL SELECT 'path', p.oid::pg_catalog.text, '', COALESCE(s.path, '` + ofRole + `'), '' FROM pg_catalog.pg_proc p, LATERAL (
		SELECT (SELECT pg_catalog.substr(c, 13) FROM pg_catalog.unnest(p.proconfig) c WHERE pg_catalog.starts_with(c, 'search_path='))) s (path)
		WHERE p.oid` + inPart + ` AND p.oid >= 16384 AND (s.path IS NOT NULL OR p.prosecdef)
	UNION ALL SELECT 'transition', '', r.name::pg_catalog.text, '', '' FROM pg_catalog.pg_trigger t, LATERAL (VALUES (t.tgoldtable), (t.tgnewtable)) r (name)
		WHERE t.tgrelid` + inPart + ` AND r.name IS NOT NULL
	UNION ALL SELECT 'word', '', w.word, '', '' FROM (
		SELECT p.proname::pg_catalog.text FROM pg_catalog.pg_proc p WHERE p.oid` + inPart + ` AND (p.oid < 16384 OR p.pronamespace = 11)
		UNION SELECT t.typname::pg_catalog.text FROM pg_catalog.pg_type t WHERE t.oid` + inPart + ` AND ` + isWord + `
		UNION SELECT k.word FROM pg_catalog.pg_get_keywords() k WHERE b.first = 0) w (word)
	UNION ALL SELECT 'schema', '', n.nspname::pg_catalog.text, '', pg_catalog.concat(n.nspowner, ' ', pg_catalog.hashtext(n.nspacl::pg_catalog.text))
		FROM pg_catalog.pg_namespace n WHERE n.oid` + inPart + ` AND NOT pg_catalog.starts_with(n.nspname, 'pg_')`

// deepRows has the bodies of standard SQL, an event trigger that runs each routine at a schema change, one user of it that is no such
// trigger, no trigger of a table and no routine, the names in SET clauses and in the defaults of roles, and the stored
// expressions.
var deepRows = `
	UNION ALL SELECT r.kind, r.number, '', r.text, 'sql' FROM ` + routines + `, LATERAL (
			SELECT 'routine', p.oid::pg_catalog.text, pg_catalog.pg_get_function_sqlbody(p.oid) WHERE p.prosqlbody IS NOT NULL
			UNION ALL (SELECT 'used', p.oid::pg_catalog.text, pg_catalog.concat(pg_catalog.pg_describe_object(d.classid, d.objid, 0)) FROM pg_catalog.pg_depend d
				WHERE d.refclassid = ` + proc + ` AND d.refobjid = p.oid AND d.classid <> d.refclassid
					AND NOT EXISTS (SELECT FROM pg_catalog.pg_trigger t WHERE d.classid = t.tableoid AND t.oid = d.objid AND NOT t.tgisinternal OFFSET 0)
					AND NOT EXISTS (SELECT FROM pg_catalog.pg_event_trigger e WHERE d.classid = e.tableoid AND e.oid = d.objid AND e.evtevent <> 'login' OFFSET 0) LIMIT 1)
			UNION ALL (SELECT 'event', p.oid::pg_catalog.text, e.evtname::pg_catalog.text FROM pg_catalog.pg_event_trigger e
				WHERE e.evtfoid = p.oid AND e.evtevent <> 'login' LIMIT 1)
			UNION ALL SELECT 'name', '', pg_catalog.split_part(c, '=', 1) FROM pg_catalog.unnest(p.proconfig) c
				WHERE pg_catalog.strpos(pg_catalog.split_part(c, '=', 1), '.') > 0 AND NOT ` + compiled + `
		) r (kind, number, text) WHERE ` + ofUser + `
	UNION ALL SELECT 'name', '', '', pg_catalog.split_part(c, '=', 1), '' FROM pg_catalog.pg_db_role_setting, pg_catalog.unnest(setconfig) c` +
	expressions("pg_rewrite", "CASE WHEN oid >= 16384 THEN pg_catalog.concat(ev_qual, ev_action) END", "pg_catalog.pg_get_ruledef(oid)",
		"'view or rule of ' || ev_class::pg_catalog.regclass::pg_catalog.text") +
	expressions("pg_policy", "pg_catalog.concat(polqual, polwithcheck)",
		"pg_catalog.concat(pg_catalog.pg_get_expr(polqual, polrelid), ' ', pg_catalog.pg_get_expr(polwithcheck, polrelid))", "'policy ' || polname") +
	expressions("pg_attrdef", "adbin", "pg_catalog.pg_get_expr(adbin, adrelid)", "'default in ' || adrelid::pg_catalog.regclass::pg_catalog.text") +
	expressions("pg_type", "typdefaultbin", "pg_catalog.pg_get_expr(typdefaultbin, 0)", "'default of domain ' || typname") +
	expressions("pg_constraint", "conbin", "pg_catalog.pg_get_constraintdef(oid)", "'constraint ' || conname") +
	expressions("pg_trigger", "tgqual", "pg_catalog.pg_get_triggerdef(oid)", "'trigger ' || tgname")

// expressions lists the expressions of a catalog that call current_setting or set_config, or take an advisory lock for the
// session. The detail says whether they do more than the first.
func expressions(catalog, tree, text, description string) string {
	const reads, writes = "2077|3294", "2078|288[0-36-9]"
	calls := func(functions string) string {
		return "(" + tree + ")::pg_catalog.text OPERATOR(pg_catalog.~) ':funcid (" + functions + ") '"
	}
	return "\n\tUNION ALL SELECT 'expression', '', " + description + ", " + text + ", (" + calls(writes) + ")::pg_catalog.text FROM pg_catalog." + catalog +
		" WHERE " + calls(reads+"|"+writes)
}

// askChanged asks for the parts whose versions differ from the known ones. A part that is gone has an empty version.
func askChanged(numbers, versions string) string {
	return askParts(`SELECT number, (number * `+partOIDs+`)::pg_catalog.oid, ((number + 1) * `+partOIDs+` - 1)::pg_catalog.oid,
			pg_catalog.concat(now.version), true
		FROM (SELECT v.owner::pg_catalog.int8 / `+partOIDs+`, `+sumOfVersions+` FROM (
			`+relationVersions+objectVersions+readerVersions+`) v (owner, version) GROUP BY 1) now (number, version)
		FULL JOIN ROWS FROM (pg_catalog.unnest('{`+numbers+`}'::pg_catalog.int8[]), pg_catalog.unnest('{`+versions+`}'::pg_catalog.numeric[]))
			known (number, version) USING (number)
		WHERE now.version IS DISTINCT FROM known.version OFFSET 0`, readerRows)
}

// askDeep asks for all objects as one part.
var askDeep = askParts(`SELECT 0, 0::pg_catalog.oid, 4294967295::pg_catalog.oid, (`+DeepVersion+`), `+writesMatter, deepRows)

// askParts asks for the version and the rows of some parts. Names and texts come as the server's bytes, because the encoding of the
// session that asks may lack their characters.
func askParts(parts, moreRows string) string {
	inHex := func(column string) string {
		return `pg_catalog.encode(pg_catalog.convert_to(` + column + `, ` + encoding + `), 'hex')`
	}
	return `SELECT b.number, r.kind, r.number, ` + inHex("r.name") + `, ` + inHex("r.text") + `, r.detail
		FROM (` + parts + `) b (number, first, last, version, with_relations), LATERAL (
		SELECT 'version', '', '', '', b.version` + objectRows + moreRows + ` OFFSET 0) r (kind, number, name, text, detail)`
}
