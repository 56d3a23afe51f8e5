package replay

import (
	"strings"
	"testing"
)

const timesSchema = `DROP PUBLICATION IF EXISTS recent; DROP SCHEMA IF EXISTS inside CASCADE; DROP SCHEMA public CASCADE; CREATE SCHEMA public;
	CREATE TYPE stamp AS (id int, at timestamptz);
	CREATE TABLE t (id int PRIMARY KEY, note text); INSERT INTO t VALUES (1, 'old');
	CREATE TABLE parts (id int, note text) PARTITION BY LIST (id); CREATE TABLE part PARTITION OF parts DEFAULT;
	CREATE FUNCTION pass() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END'`

// timeConstants are ways to write a constant that the server reads as the time of the transaction.
var timeConstants = []struct{ literal, typeName string }{
	{`'now'`, "timestamptz"},
	{`$at$ Now $at$`, "timestamptz"},
	{`'[now,)'`, "tstzrange"},
	{`E'{"now"}'`, "timetz[]"},
	{`'(1,"n"ow)'`, "stamp"},
	{`'now()'`, "timestamp"},
	{`E'\x6eow'`, "time"},
	{"'no'\n'w'", "timestamptz"},
}

// timePlaces are commands that store a constant. VALUE stands for the constant, and TYPE_NAME for its type.
var timePlaces = []string{
	"ALTER TABLE t ADD c TYPE_NAME DEFAULT VALUE",
	"ALTER TABLE t ADD c TYPE_NAME DEFAULT CASE WHEN random() < 2 THEN VALUE END",
	"ALTER TABLE t ADD c TYPE_NAME CHECK (c <> VALUE)",
	"ALTER TABLE t ALTER note TYPE TYPE_NAME USING VALUE",
	"CREATE DOMAIN d AS TYPE_NAME DEFAULT CASE WHEN random() < 2 THEN VALUE END CHECK (value <> VALUE)",
	"CREATE FOREIGN TABLE f (c TYPE_NAME DEFAULT VALUE CHECK (c <> VALUE)) SERVER nowhere",
	"ALTER TABLE t ADD c TYPE_NAME DEFAULT VALUE, ALTER c SET DEFAULT NULL",
	"CREATE TABLE k (c TYPE_NAME CONSTRAINT c CHECK (c <> VALUE)); COMMENT ON CONSTRAINT c ON k IS 'kept'; ALTER TABLE k ADD s text DEFAULT 'today'",
	"CREATE TEMP TABLE heir () INHERITS (t); ALTER TABLE t ADD c TYPE_NAME DEFAULT VALUE; DROP TABLE heir",
	"CREATE TABLE k (c TYPE_NAME, f float8 CHECK (f < '0.1234567890123456' OR c <> VALUE))",
	"CREATE MATERIALIZED VIEW m AS SELECT VALUE AS c",
	"CREATE VIEW v AS SELECT NULL::TYPE_NAME AS c; ALTER VIEW v ALTER c SET DEFAULT VALUE",
	"CREATE VIEW v AS SELECT VALUE AS c",
	"CREATE INDEX ON t (id) WHERE VALUE IS NOT NULL",
	"CREATE POLICY p ON t USING (VALUE IS NOT NULL)",
	"CREATE FUNCTION f(c TYPE_NAME DEFAULT VALUE) RETURNS int RETURN 1",
	"CREATE TRIGGER g BEFORE INSERT ON parts FOR EACH ROW WHEN (VALUE IS NOT NULL) EXECUTE FUNCTION pass()",
	"CREATE CONSTRAINT TRIGGER g AFTER INSERT ON t FOR EACH ROW WHEN (VALUE IS NOT NULL) EXECUTE FUNCTION pass()",
	"CREATE RULE r AS ON INSERT TO t DO ALSO SELECT VALUE",
	"ALTER TABLE t ADD c TYPE_NAME GENERATED ALWAYS AS (VALUE) STORED",
	"ALTER TABLE t ADD EXCLUDE (id WITH =) WHERE (VALUE IS NOT NULL)",
	"CREATE TABLE k (c TYPE_NAME) PARTITION BY LIST ((c < VALUE))",
	"CREATE INDEX ON parts (id) WHERE VALUE IS NOT NULL",
	"CREATE STATISTICS s ON (id > 0 AND VALUE IS NOT NULL) FROM t",
	"CREATE SCHEMA inside CREATE VIEW v AS SELECT VALUE AS c",
}

// clientSettings change how the server prints a definition. It reads CST as a zone of America, and WIB not at all.
var clientSettings = []string{
	"",
	"SET LOCAL DateStyle = 'SQL'; SET LOCAL TimeZone = 'Asia/Shanghai';",
	"SET LOCAL DateStyle = 'German'; SET LOCAL TimeZone = 'Asia/Jakarta'; SET LOCAL extra_float_digits = -3;",
}

// storedExpressions prints what the shape of a database leaves out.
const storedExpressions = `SELECT coalesce(string_agg(d, E'\n' ORDER BY d), '') FROM (
	          SELECT typdefault FROM pg_type WHERE oid >= 16384 AND typnamespace = 'public'::regnamespace
	UNION ALL SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE connamespace = 'public'::regnamespace
	UNION ALL SELECT description FROM pg_description WHERE classoid = 'pg_constraint'::regclass
	UNION ALL SELECT definition FROM pg_matviews
	UNION ALL SELECT pg_get_functiondef(oid) FROM pg_proc WHERE pronamespace = 'public'::regnamespace
	UNION ALL SELECT pg_get_triggerdef(oid) FROM pg_trigger WHERE tgname = 'g'
	UNION ALL SELECT pg_get_expr(relpartbound, oid) FROM pg_class WHERE relispartition
	UNION ALL SELECT pg_get_partkeydef(partrelid) FROM pg_partitioned_table
	UNION ALL SELECT pg_get_statisticsobjdef(oid) FROM pg_statistic_ext
	UNION ALL SELECT indexdef FROM pg_indexes WHERE schemaname = 'public'
	UNION ALL SELECT definition FROM pg_views WHERE schemaname IN ('public', 'inside')
	UNION ALL SELECT definition FROM pg_rules WHERE schemaname = 'public'
	UNION ALL SELECT qual FROM pg_policies WHERE schemaname = 'public'
	UNION ALL SELECT rowfilter FROM pg_publication_tables WHERE pubname = 'recent') e (d)`

// TestConstantsOfTime: wherever a command stores a constant such as 'now', and however that is written, the follower
// gets the leader's value.
func TestConstantsOfTime(t *testing.T) {
	p, s := installed(t)
	p.carried(s, "CREATE FOREIGN DATA WRAPPER idle; CREATE SERVER nowhere FOREIGN DATA WRAPPER idle")
	try := func(commands ...string) {
		t.Helper()
		p.carried(s, timesSchema)
		p.do(commands...)
		p.do("RESET ALL")
		p.carried(s, "SELECT /* "+commands[0]+" */")
		if want, got := one[string](t, p.source, storedExpressions), one[string](t, p.target, storedExpressions); got != want {
			t.Errorf("after %s:\n%s\nwant\n%s", commands, got, want)
		}
	}
	for i, place := range timePlaces {
		for j := range 3 { // each constant meets a third of the places
			constant := timeConstants[(3*i+j)%len(timeConstants)]
			try(clientSettings[j] + strings.NewReplacer("VALUE", constant.literal+"::"+constant.typeName, "TYPE_NAME", constant.typeName).Replace(place))
		}
	}
	try("ALTER TABLE t ADD c numeric DEFAULT extract(epoch FROM 'now'::timestamp)")
	try("CREATE PUBLICATION recent FOR TABLE t WHERE ('now'::timestamptz IS NOT NULL)")
	try("SET TimeZone = 'Pacific/Kiritimati'", "CREATE TABLE k (a date DEFAULT 'yesterday', b timestamptz DEFAULT 'Today', d timestamp CHECK (d > 'tomorrow 12:00'), e text DEFAULT 'now')")
	try("CREATE INDEX CONCURRENTLY ON t (id) WHERE 'now'::timestamptz IS NOT NULL")
	try("UPDATE t SET note = 'now'", "ALTER TABLE t ALTER note TYPE timestamptz USING note::timestamptz")
	try("CREATE TABLE k (at timestamptz) PARTITION BY RANGE (at); CREATE TABLE k1 (LIKE k)",
		"INSERT INTO k1 VALUES (now()); ALTER TABLE k ATTACH PARTITION k1 FOR VALUES FROM ('now') TO (MAXVALUE)")
	try(`CREATE SCHEMA inside CREATE TABLE k (at timestamptz) PARTITION BY RANGE (at)
		CREATE TABLE k1 PARTITION OF k FOR VALUES FROM (now() + interval '10 days') TO (MAXVALUE)`)
	try("SET standard_conforming_strings = off", `CREATE VIEW v AS SELECT 'now'::timestamptz AS at, 'a\\b' AS a`)
	try("SET standard_conforming_strings = off", `CREATE FUNCTION f() RETURNS text LANGUAGE sql SET work_mem FROM CURRENT AS $$SELECT E'a\\b'$$`)
	try("SET standard_conforming_strings = off", `CREATE MATERIALIZED VIEW m AS SELECT 'a\\b' AS a`)
	try("SET standard_conforming_strings = off; SET quorate.compute_rewrites = on",
		`CREATE FUNCTION pg_temp.marked(n text, mark text DEFAULT 'a\\b') RETURNS text IMMUTABLE RETURN concat(n, mark, 'c\\n')`,
		"ALTER TABLE t ALTER note TYPE text USING pg_temp.marked(note)")
	if left := one[int](t, p.target, "SELECT count(*)::int FROM pg_type WHERE typinput >= 16384"); left != 0 {
		t.Errorf("%d types have kept the input function that replay gave them", left)
	}
}
