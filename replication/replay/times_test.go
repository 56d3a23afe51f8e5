package replay

import (
	"errors"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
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
	{`'(1,now)'`, "stamp"},
}

// timePlaces are commands that store a constant. VALUE stands for the constant, and TYPE_NAME for its type.
var timePlaces = []struct {
	command string
	refused bool
}{
	{command: "ALTER TABLE t ADD c TYPE_NAME DEFAULT VALUE"},
	{command: "ALTER TABLE t ADD c TYPE_NAME DEFAULT CASE WHEN random() < 2 THEN VALUE END"},
	{command: "ALTER TABLE t ADD c TYPE_NAME CHECK (c <> VALUE)"},
	{command: "ALTER TABLE t ALTER note TYPE TYPE_NAME USING VALUE"},
	{command: "CREATE DOMAIN d AS TYPE_NAME DEFAULT CASE WHEN random() < 2 THEN VALUE END CHECK (value <> VALUE)"},
	{command: "CREATE FOREIGN TABLE f (c TYPE_NAME DEFAULT VALUE CHECK (c <> VALUE)) SERVER nowhere"},
	{command: "ALTER TABLE t ADD c TYPE_NAME DEFAULT VALUE, ALTER c SET DEFAULT NULL"},
	{command: "CREATE TABLE k (c TYPE_NAME CONSTRAINT c CHECK (c <> VALUE)); COMMENT ON CONSTRAINT c ON k IS 'kept'; ALTER TABLE k ADD s text DEFAULT 'today'"},
	{command: "CREATE TEMP TABLE heir () INHERITS (t); ALTER TABLE t ADD c TYPE_NAME DEFAULT VALUE; DROP TABLE heir"},
	{command: "CREATE TABLE k (c TYPE_NAME, f float8 CHECK (f < '0.1234567890123456' OR c <> VALUE))"},
	{command: "CREATE MATERIALIZED VIEW m AS SELECT VALUE AS c"},
	{command: "CREATE VIEW v AS SELECT NULL::TYPE_NAME AS c; ALTER VIEW v ALTER c SET DEFAULT VALUE"},
	{command: "CREATE VIEW v AS SELECT VALUE AS c"},
	{command: "CREATE INDEX ON t (id) WHERE VALUE IS NOT NULL"},
	{command: "CREATE POLICY p ON t USING (VALUE IS NOT NULL)"},
	{command: "CREATE FUNCTION f(c TYPE_NAME DEFAULT VALUE) RETURNS int RETURN 1"},
	{command: "CREATE TRIGGER g BEFORE INSERT ON parts FOR EACH ROW WHEN (VALUE IS NOT NULL) EXECUTE FUNCTION pass()"},
	{command: "CREATE CONSTRAINT TRIGGER g AFTER INSERT ON t FOR EACH ROW WHEN (VALUE IS NOT NULL) EXECUTE FUNCTION pass()"},
	{command: "CREATE RULE r AS ON INSERT TO t DO ALSO SELECT VALUE"},

	{command: "ALTER TABLE t ADD c TYPE_NAME GENERATED ALWAYS AS (VALUE) STORED", refused: true},
	{command: "ALTER TABLE t ADD EXCLUDE (id WITH =) WHERE (VALUE IS NOT NULL)", refused: true},
	{command: "CREATE TABLE k (c TYPE_NAME) PARTITION BY LIST ((c < VALUE))", refused: true},
	{command: "CREATE INDEX ON parts (id) WHERE VALUE IS NOT NULL", refused: true},
	{command: "CREATE STATISTICS s ON (id > 0 AND VALUE IS NOT NULL) FROM t", refused: true},
	{command: "CREATE SCHEMA inside CREATE VIEW v AS SELECT VALUE AS c", refused: true},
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
// gets the leader's value or the command is refused.
func TestConstantsOfTime(t *testing.T) {
	p, s := installed(t)
	p.carried(s, "CREATE FOREIGN DATA WRAPPER idle; CREATE SERVER nowhere FOREIGN DATA WRAPPER idle")
	try := func(command string, refused bool) {
		t.Helper()
		p.carried(s, timesSchema)
		_, err := p.source.Exec(t.Context(), command)
		p.do("RESET standard_conforming_strings")
		if pg, ok := errors.AsType[*pgconn.PgError](err); refused != (ok && pg.Code == "0A000" && strings.HasPrefix(pg.Message, "cannot replicate this")) || !refused && err != nil {
			t.Errorf("%s: %v", command, err)
		}
		p.carried(s, "SELECT /* "+command+" */")
		if want, got := one[string](t, p.source, storedExpressions), one[string](t, p.target, storedExpressions); got != want {
			t.Errorf("after %s:\n%s\nwant\n%s", command, got, want)
		}
	}
	for i, place := range timePlaces {
		for j, constant := range timeConstants {
			command := strings.NewReplacer("VALUE", constant.literal+"::"+constant.typeName, "TYPE_NAME", constant.typeName).Replace(place.command)
			try(clientSettings[(i+j)%len(clientSettings)]+command, place.refused)
		}
	}
	// What the server computes from such a constant need not show the present time.
	try("ALTER TABLE t ADD c numeric DEFAULT extract(epoch FROM 'now'::timestamp)", false)
	try(`CREATE TABLE k (at timestamp) PARTITION BY RANGE (at);
		CREATE TABLE k1 PARTITION OF k FOR VALUES FROM (('now'::timestamp - interval '30 days 1.5 s')) TO (MAXVALUE)`, false)
	// The filter of a publication takes only built-in types.
	try("CREATE PUBLICATION recent FOR TABLE t WHERE ('now'::timestamptz IS NOT NULL)", true)
	try("CREATE TABLE k (d timestamp, late boolean GENERATED ALWAYS AS (d > 'tomorrow 12:00') STORED)", true)
	// A word in a comment or a name, or one that stays text, is no reason to refuse a date.
	try(`CREATE TABLE k (a text DEFAULT 'a', today date, -- isn't needed now, isn't it
		"now" timestamptz DEFAULT now(), late boolean GENERATED ALWAYS AS (today > '2020-01-01') STORED)`, false)
	try("CREATE TABLE k (a text, d date, urgent boolean GENERATED ALWAYS AS (a = 'today' AND d > '2020-01-01') STORED)", false)
	try("CREATE SCHEMA inside CREATE TABLE k (a text DEFAULT 'Buy now')", false)

	// A definition is printed with standard strings, and the follower reads it with the client's setting.
	for command, refused := range map[string]bool{
		`CREATE TABLE k (at timestamptz DEFAULT 'now', a text DEFAULT 'a\\b 12:00')`:                    false,
		`CREATE FUNCTION f() RETURNS text LANGUAGE sql SET work_mem FROM CURRENT AS $$SELECT E'a\\b'$$`: false,
		`CREATE MATERIALIZED VIEW m AS SELECT 'a\\b' AS a`:                                              false,
		`CREATE VIEW v AS SELECT 'now'::timestamptz AS at, 'a\\b' AS a`:                                 true,
	} {
		p.do("SET standard_conforming_strings = off")
		try(command, refused)
	}
}
