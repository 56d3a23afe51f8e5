package standby

// relationPrefix tells the number of a relation from that of a routine.
const relationPrefix = "r"

const (
	// ofUser is true of a relation c that belongs neither to PostgreSQL nor to Quorate.
	ofUser = `c.oid >= 16384 AND c.relnamespace IS DISTINCT FROM pg_catalog.to_regnamespace('quorate')`
	// isUnlogged is true of such a relation if it has rows that are in no log.
	isUnlogged = `c.relpersistence = 'u' AND c.relkind = 'r' AND ` + ofUser
	// readable is true of the rows in pg_class that can stand in the FROM clause of any session.
	readable = `relkind IN ('r', 'p', 'v', 'm', 'f', 'S') AND relpersistence <> 't'`
	// callsNotify ends a condition on a stored expression.
	callsNotify = `::pg_catalog.text OPERATOR(pg_catalog.~) ':funcid 3036 '`

	class = `'pg_catalog.pg_class'::pg_catalog.regclass`
	proc  = `'pg_catalog.pg_proc'::pg_catalog.regclass`
)

// Digest is an expression that changes with the relations and policies of a database that has an unlogged table.
const Digest = `CASE WHEN EXISTS (SELECT FROM pg_catalog.pg_class c WHERE ` + isUnlogged + `) THEN (SELECT pg_catalog.sum(pg_catalog.hashtextextended(o, 0)) FROM (
	SELECT pg_catalog.concat(oid, ' ', relname, ' ', relnamespace::pg_catalog.regnamespace, relpersistence, relrowsecurity) FROM pg_catalog.pg_class WHERE oid >= 16384 AND ` + readable + `
	UNION ALL SELECT pg_catalog.concat(inhrelid, ' ', inhparent) FROM pg_catalog.pg_inherits
	UNION ALL SELECT pg_catalog.concat(oid, ' ', xmin) FROM pg_catalog.pg_policy) r (o)) END`

// Rows continues the question of a survey with the rows that Findings takes. Each has a kind, the number of an object, a name,
// a text and a detail. It locks no table.
const Rows = `
	UNION ALL SELECT 'own xmin', '', c.relname::pg_catalog.text, n.nspname::pg_catalog.text, '' FROM pg_catalog.pg_rewrite w, LATERAL (
		SELECT FROM pg_catalog.pg_attribute a WHERE a.attrelid = w.ev_class AND a.attname = 'xmin' AND a.attnum > 0 OFFSET 0) a, pg_catalog.pg_class c, pg_catalog.pg_namespace n
		WHERE w.oid >= 16384 AND c.oid = w.ev_class AND n.oid = c.relnamespace
	UNION ALL SELECT * FROM (
		WITH RECURSIVE unlogged (relation, name, schema) AS (
			SELECT c.oid, c.relname, c.relnamespace FROM pg_catalog.pg_class c WHERE ` + isUnlogged + `
			UNION SELECT i.inhparent, u.name, u.schema FROM unlogged u JOIN pg_catalog.pg_inherits i ON i.inhrelid = u.relation),
		definitions (class, object, relation, notifies) AS MATERIALIZED (
			SELECT w.tableoid, w.oid, w.ev_class, w.ev_action` + callsNotify + ` FROM pg_catalog.pg_rewrite w
				WHERE w.oid >= 16384 AND w.ev_type = '1' AND (SELECT c.relkind = 'v' AND ` + ofUser + ` FROM pg_catalog.pg_class c WHERE c.oid = w.ev_class)
			UNION ALL SELECT p.tableoid, p.oid, p.polrelid, false FROM pg_catalog.pg_policy p
				WHERE p.polcmd IN ('r', '*') AND (SELECT c.relrowsecurity FROM pg_catalog.pg_class c WHERE c.oid = p.polrelid)
			UNION ALL SELECT p.tableoid, p.oid, NULL, p.prosqlbody` + callsNotify + ` FROM pg_catalog.pg_proc p
				WHERE p.oid >= 16384 AND p.prosqlbody IS NOT NULL AND p.pronamespace IS DISTINCT FROM pg_catalog.to_regnamespace('quorate')),
		uses (number, used) AS MATERIALIZED (
			SELECT COALESCE('` + relationPrefix + `' || o.relation::pg_catalog.text, o.object::pg_catalog.text), u.used FROM definitions o, LATERAL (
				SELECT 'notify' WHERE o.notifies
				UNION SELECT CASE WHEN d.refobjsubid = -2 AND d.refobjid IS DISTINCT FROM o.relation THEN 'xmin'
						ELSE pg_catalog.concat(CASE WHEN d.refclassid = ` + class + ` THEN '` + relationPrefix + `' END, d.refobjid) END
					FROM pg_catalog.pg_depend d WHERE d.classid = o.class AND d.objid = o.object AND d.refclassid IN (` + class + `, ` + proc + `)) u (used))
		SELECT 'uses', u.number, '', '', u.used FROM uses u
		UNION ALL SELECT 'unlogged', '` + relationPrefix + `' || u.relation::pg_catalog.text, u.name::pg_catalog.text,
			(SELECT n.nspname::pg_catalog.text FROM pg_catalog.pg_namespace n WHERE n.oid = u.schema), '' FROM unlogged u
		UNION ALL SELECT 'relation', '` + relationPrefix + `' || c.oid::pg_catalog.text, c.relname::pg_catalog.text,
			(SELECT n.nspname::pg_catalog.text FROM pg_catalog.pg_namespace n WHERE n.oid = c.relnamespace), c.namesakes::pg_catalog.text
			FROM (SELECT oid, relname, relnamespace, pg_catalog.count(*) OVER (PARTITION BY relname) AS namesakes FROM pg_catalog.pg_class
				WHERE relname = ANY (ARRAY(SELECT DISTINCT (SELECT relname FROM pg_catalog.pg_class WHERE oid = r.relation)
					FROM (SELECT relation FROM unlogged UNION SELECT relation FROM definitions) r)) AND ` + readable + `) c
	) r`
