package state

import (
	"quorate/sidecar/gateway/reach"
	"quorate/sidecar/gateway/standby"
)

// These are the questions of a survey. Each row has a kind, the number and the name of a routine or a table if it is about
// one, a text and a detail.

// notOwn is true of a routine p that belongs neither to PostgreSQL nor to Quorate.
const notOwn = `p.oid >= 16384 AND p.pronamespace <> ALL (ARRAY(SELECT oid FROM pg_catalog.pg_namespace WHERE nspname IN ('quorate', 'quorate_fence')))`

// userRoutines are those of which the source may be SQL, or contain some.
const userRoutines = `pg_catalog.pg_proc p JOIN pg_catalog.pg_language l ON l.oid = p.prolang AND l.lanname NOT IN ('c', 'internal') AND ` + notOwn

// routine is the number and the name of p.
const routine = `p.oid::pg_catalog.text, p.proname::pg_catalog.text`

// hasRules is true if a rule rewrites INSERT, UPDATE or DELETE.
const hasRules = `EXISTS (SELECT FROM pg_catalog.pg_rewrite WHERE oid >= 16384 AND ev_type <> '1')`

// writable is true of the rows in pg_class that a client can write to.
const writable = `oid >= 16384 AND relkind IN ('r', 'p', 'v', 'f')`

// hasTriggers is true if the database has a trigger that belongs neither to a foreign key nor to Quorate's fence.
const hasTriggers = `EXISTS (SELECT FROM pg_catalog.pg_trigger WHERE NOT tgisinternal)`

// viewsDigest changes with the name or the definition of any view.
const viewsDigest = `(SELECT pg_catalog.sum(pg_catalog.hashtextextended(pg_catalog.concat(w.oid, ' ', w.xmin, ' ', w.ev_class::pg_catalog.regclass), 0))
	FROM pg_catalog.pg_rewrite w WHERE w.oid >= 16384)`

// RoutinesDigest changes with any of the application's routines and views, with any trigger that calls one and the name of its
// table, with hasRules, and with standby.Digest. It finds the triggers through their routines, because pg_trigger has a row for every table.
const RoutinesDigest = `SELECT pg_catalog.concat(pg_catalog.count(*), ' ', pg_catalog.sum(pg_catalog.hashtextextended(o, 0)), ` + hasRules + `, ` + viewsDigest + `, ' ', ` + standby.Digest + `)
	FROM (SELECT pg_catalog.concat(p.oid, ' ', p.xmin, ' ', CASE WHEN p.prorettype = 'pg_catalog.trigger'::pg_catalog.regtype THEN (
			SELECT pg_catalog.sum(pg_catalog.hashtextextended((SELECT pg_catalog.concat(t.oid, ' ', t.xmin, ' ', t.tgrelid::pg_catalog.regclass)
				FROM pg_catalog.pg_trigger t WHERE t.oid = d.objid), 0))
			FROM pg_catalog.pg_depend d WHERE d.refclassid = p.tableoid AND d.refobjid = p.oid AND d.classid = 'pg_catalog.pg_trigger'::pg_catalog.regclass) END)
		FROM pg_catalog.pg_proc p WHERE ` + notOwn + `) r (o)`

// ReachDigest is RoutinesDigest for SurveyReach.
const ReachDigest = `SELECT (` + RoutinesDigest + `), pg_catalog.concat(` + reach.Digest + `,
	(SELECT pg_catalog.sum(pg_catalog.hashtextextended(pg_catalog.concat(oid, ' ', xmin), 0)) FROM pg_catalog.pg_policy))`

// surveyDigest changes with any row of the catalogs that a survey reads.
const surveyDigest = `SELECT pg_catalog.concat(pg_catalog.current_database(), ' ', pg_catalog.current_setting('client_encoding'), ' ', pg_catalog.count(*), ' ',
		pg_catalog.sum(pg_catalog.hashtextextended(pg_catalog.concat(o.oid, ' ', o.version), 0)))
	FROM (SELECT oid, xmin FROM pg_catalog.pg_proc WHERE oid >= 16384
		UNION ALL SELECT oid, xmin FROM pg_catalog.pg_rewrite WHERE oid >= 16384
		UNION ALL SELECT oid, xmin FROM pg_catalog.pg_policy
		UNION ALL SELECT oid, xmin FROM pg_catalog.pg_attrdef
		UNION ALL SELECT oid, xmin FROM pg_catalog.pg_type WHERE typdefaultbin IS NOT NULL
		UNION ALL SELECT oid, xmin FROM pg_catalog.pg_constraint WHERE contype IN ('c', 'f')
		UNION ALL SELECT oid, xmin FROM pg_catalog.pg_class WHERE ` + writable + ` AND relpersistence <> 't' AND ` + hasTriggers + `
		UNION ALL SELECT inhrelid, xmin FROM pg_catalog.pg_inherits WHERE ` + hasTriggers + `
		UNION ALL SELECT oid, xmin FROM pg_catalog.pg_trigger WHERE NOT tgisinternal
		UNION ALL SELECT oid, xmin FROM pg_catalog.pg_event_trigger
		UNION ALL SELECT setrole, xmin FROM pg_catalog.pg_db_role_setting) o (oid, version)`

// statelessExtensions have volatile functions in C, none of which leaves anything in a session that a later
// statement relies on, or has an effect outside the database.
const statelessExtensions = `'pgcrypto', 'uuid-ossp', 'pg_stat_statements', 'pgstattuple', 'pg_buffercache', 'pg_prewarm', 'pg_visibility',
	'pg_freespacemap', 'amcheck', 'pageinspect', 'hstore', 'intarray', 'citext', 'ltree', 'vector', 'moddatetime', 'insert_username', 'autoinc', 'refint'`

const encoding = `pg_catalog.current_setting('server_encoding')`

// inHex returns the rows of a question with names and texts as the server's bytes. The encoding of the session
// that asks may lack their characters.
func inHex(question string) string {
	hex := func(column string) string {
		return "pg_catalog.encode(pg_catalog.convert_to(" + column + ", " + encoding + "), 'hex')"
	}
	return "SELECT kind, number, " + hex("name") + ", " + hex("text") + ", detail FROM (" + question + ") r (kind, number, name, text, detail)"
}

// textArguments lists the arguments of a routine p whose values can be SQL or the name of a routine. Those of numbers,
// truth values, times, UUIDs and the names of other objects cannot.
const textArguments = `SELECT pg_catalog.string_agg(pg_catalog.quote_ident(COALESCE(a.name, '')), ' ')
	FROM ROWS FROM (pg_catalog.unnest(COALESCE(p.proallargtypes, p.proargtypes::pg_catalog.oid[])), pg_catalog.unnest(p.proargnames), pg_catalog.unnest(p.proargmodes)) a (type, name, mode)
	JOIN pg_catalog.pg_type t ON t.oid = a.type
	WHERE COALESCE(a.mode, 'i') IN ('i', 'b', 'v') AND (t.typcategory NOT IN ('N', 'B', 'D', 'T') AND t.typname <> 'uuid' OR t.typname IN ('regproc', 'regprocedure'))`

// routineRows lists the texts of routines with their languages, the bodies that may assemble SQL and whether they
// belong to an extension, the routines in C that may change anything, and the routines that depend on others. A routine may have
// several texts.
const routineRows = `
	UNION ALL SELECT 'routine', ` + routine + `, p.prosrc, l.lanname::pg_catalog.text FROM ` + userRoutines + `
	UNION ALL SELECT 'routine', ` + routine + `, pg_catalog.concat('SELECT ', pg_catalog.pg_get_function_arguments(p.oid)), 'sql'
		FROM pg_catalog.pg_proc p WHERE p.proargdefaults IS NOT NULL AND ` + notOwn + `
	UNION ALL SELECT 'routine', ` + routine + `, pg_catalog.concat('SELECT ', p.proconfig), 'sql' FROM ` + userRoutines + ` WHERE p.proconfig IS NOT NULL
	UNION ALL SELECT 'routine', ` + routine + `, 'SELECT set_config($1, $2, $3)', 'sql' FROM pg_catalog.pg_proc p WHERE p.oid >= 16384 AND (p.prosrc = 'set_config_by_name'
		OR p.oid IN (SELECT aggfnoid::pg_catalog.oid FROM pg_catalog.pg_aggregate WHERE 2078 IN (aggtransfn::pg_catalog.oid, aggfinalfn::pg_catalog.oid)))
	UNION ALL SELECT 'executes', ` + routine + `, pg_catalog.concat((` + textArguments + `), ';', p.prosrc), (SELECT pg_catalog.count(*) > 0 FROM pg_catalog.pg_depend d
			WHERE d.classid = 'pg_catalog.pg_proc'::pg_catalog.regclass AND d.objid = p.oid AND d.deptype = 'e')::pg_catalog.text FROM ` + userRoutines + `
		WHERE l.lanname = 'plpgsql' AND pg_catalog.strpos(pg_catalog.lower(p.prosrc COLLATE pg_catalog."C"), 'execute') > 0
	UNION ALL SELECT 'compiled', ` + routine + `, '', '' FROM pg_catalog.pg_proc p JOIN pg_catalog.pg_language l ON l.oid = p.prolang AND l.lanname IN ('c', 'internal')
		WHERE p.provolatile = 'v' AND p.prokind <> 'a' AND ` + notOwn + `
		AND NOT EXISTS (SELECT FROM pg_catalog.pg_depend d JOIN pg_catalog.pg_extension e ON e.oid = d.refobjid
			WHERE d.classid = 'pg_catalog.pg_proc'::pg_catalog.regclass AND d.objid = p.oid AND d.deptype = 'e' AND e.extname IN (` + statelessExtensions + `))
	UNION ALL SELECT 'depends', ` + routine + `, '', d.refobjid::pg_catalog.text FROM pg_catalog.pg_depend d JOIN pg_catalog.pg_proc p ON p.oid = d.objid
		WHERE d.classid = 'pg_catalog.pg_proc'::pg_catalog.regclass AND d.refclassid = d.classid`

// foreignServer stands in tableRows where a foreign table would have the routine of a trigger.
const foreignServer = "foreign"

// tableRows lists the tables where a write may fire a trigger or reach a foreign server. The detail is a routine of the table's
// own trigger, or another such table that the write may reach: a partition or a child, a table whose foreign key has an action,
// or one in a view or a rule. A table's number begins with tablePrefix.
const tableRows = `
	UNION ALL SELECT 'table', pg_catalog.concat('` + tablePrefix + `', c.oid), c.relname::pg_catalog.text, '', f.runs FROM (
		WITH RECURSIVE passes (written, reached) AS MATERIALIZED (
			SELECT inhparent, inhrelid FROM pg_catalog.pg_inherits
			UNION SELECT confrelid, conrelid FROM pg_catalog.pg_constraint WHERE contype = 'f' AND (confupdtype NOT IN ('a', 'r') OR confdeltype NOT IN ('a', 'r'))
			UNION SELECT w.ev_class, d.refobjid FROM pg_catalog.pg_rewrite w JOIN pg_catalog.pg_depend d ON d.classid = 'pg_catalog.pg_rewrite'::pg_catalog.regclass AND d.objid = w.oid
				WHERE w.oid >= 16384 AND d.refclassid = 'pg_catalog.pg_class'::pg_catalog.regclass),
		fires (written, runs) AS (
			SELECT t.tgrelid, d.refobjid::pg_catalog.text FROM pg_catalog.pg_trigger t JOIN pg_catalog.pg_depend d ON d.classid = 'pg_catalog.pg_trigger'::pg_catalog.regclass AND d.objid = t.oid
				WHERE NOT t.tgisinternal AND d.refclassid = 'pg_catalog.pg_proc'::pg_catalog.regclass
			UNION SELECT ftrelid, '` + foreignServer + `' FROM pg_catalog.pg_foreign_table
			UNION SELECT p.written, pg_catalog.concat('` + tablePrefix + `', p.reached) FROM fires f JOIN passes p ON p.reached = f.written)
		TABLE fires) f JOIN pg_catalog.pg_class c ON c.oid = f.written`

var askRoutines = `SELECT 'digest', '', '', '', ` + encoding + routineRows + tableRows + standby.Rows + `
	UNION ALL SELECT 'rules', '', '', '', '' WHERE ` + hasRules

var askReach = askRoutines + reach.Rows

// askObjects adds the bodies of standard SQL, one object that uses each routine and is neither a routine nor a trigger,
// the names in SET clauses and in the defaults of roles, and the stored expressions.
var askObjects = `SELECT 'digest', '', '', (` + surveyDigest + `), ` + encoding + routineRows + tableRows + `
	UNION ALL SELECT 'routine', ` + routine + `, pg_catalog.pg_get_function_sqlbody(p.oid), 'sql' FROM pg_catalog.pg_proc p WHERE p.prosqlbody IS NOT NULL AND ` + notOwn + `
	UNION ALL SELECT 'used', ` + routine + `, pg_catalog.concat(pg_catalog.pg_describe_object(u.classid, u.objid, 0)), '' FROM pg_catalog.pg_proc p, LATERAL (
		SELECT d.classid, d.objid FROM pg_catalog.pg_depend d
		WHERE d.refclassid = 'pg_catalog.pg_proc'::pg_catalog.regclass AND d.refobjid = p.oid AND d.classid <> d.refclassid
			AND NOT EXISTS (SELECT FROM pg_catalog.pg_trigger t WHERE d.classid = 'pg_catalog.pg_trigger'::pg_catalog.regclass AND t.oid = d.objid AND NOT t.tgisinternal) LIMIT 1) u WHERE ` + notOwn + `
	UNION ALL SELECT DISTINCT 'name', '', '', pg_catalog.split_part(c, '=', 1), '' FROM ` + userRoutines + `, pg_catalog.unnest(p.proconfig) c
	UNION ALL SELECT 'name', '', '', pg_catalog.split_part(c, '=', 1), '' FROM pg_catalog.pg_db_role_setting, pg_catalog.unnest(setconfig) c` +
	expressions("pg_rewrite", "CASE WHEN oid >= 16384 THEN pg_catalog.concat(ev_qual, ev_action) END", "pg_catalog.pg_get_ruledef(oid)",
		"'view or rule of ' || ev_class::pg_catalog.regclass::pg_catalog.text") +
	expressions("pg_policy", "pg_catalog.concat(polqual, polwithcheck)",
		"pg_catalog.concat(pg_catalog.pg_get_expr(polqual, polrelid), ' ', pg_catalog.pg_get_expr(polwithcheck, polrelid))", "'policy ' || polname") +
	expressions("pg_attrdef", "adbin", "pg_catalog.pg_get_expr(adbin, adrelid)", "'default in ' || adrelid::pg_catalog.regclass::pg_catalog.text") +
	expressions("pg_type", "typdefaultbin", "pg_catalog.pg_get_expr(typdefaultbin, 0)", "'default of domain ' || typname") +
	expressions("pg_constraint", "conbin", "pg_catalog.pg_get_constraintdef(oid)", "'constraint ' || conname") +
	expressions("pg_trigger", "tgqual", "pg_catalog.pg_get_triggerdef(oid)", "'trigger ' || tgname")

// expressions lists those of a catalog that call current_setting or set_config, or take an advisory lock for the
// session. The detail says whether they do more than the first.
func expressions(catalog, tree, text, description string) string {
	const reads, writes = "2077|3294", "2078|288[0-36-9]"
	calls := func(functions string) string {
		return "(" + tree + ")::pg_catalog.text OPERATOR(pg_catalog.~) ':funcid (" + functions + ") '"
	}
	return "\n\tUNION ALL SELECT 'expression', '', " + description + ", " + text + ", (" + calls(writes) + ")::pg_catalog.text FROM pg_catalog." + catalog +
		" WHERE " + calls(reads+"|"+writes)
}
