package sqltext

import (
	"slices"
	"testing"
)

func TestReferences(t *testing.T) {
	for want, texts := range map[Reference]map[bool][]string{
		{Reads, TableOf("", "t")}: {
			true: {"TABLE t", "select * from T", `SELECT 1 FROM a, ONLY "t" x`, "SELECT FROM a JOIN b ON a.n = b.order, t", "SELECT FROM (a LEFT JOIN (t CROSS JOIN b) ON true)",
				"SELECT (SELECT 1 FROM t)", "WITH t AS (TABLE t) TABLE t", "SELECT FROM f() WITH ORDINALITY, t", "SELECT FROM (SELECT 1 WHERE true) s, t", "COPY (TABLE t) TO STDOUT",
				"EXPLAIN SELECT FROM t", "PREPARE p AS TABLE t", "SELECT 1 LIMIT 1; DO $$BEGIN PERFORM FROM t; END$$", "DO $$BEGIN EXECUTE 'TABLE t'; END$$"},
			false: {"SELECT t, a.t, 'FROM t' FROM a t -- FROM t", "TABLE s.t", `TABLE "T"`, "SELECT FROM t(1)", "SELECT extract(day FROM t), a IS DISTINCT FROM t FROM a",
				"SELECT FROM a ORDER BY n, t", "SELECT FROM a JOIN b USING (n, t)", "SELECT FROM a JOIN b ON n = ARRAY[1, t]", "SELECT FROM (SELECT n, t FROM a) s (n, t)",
				"SELECT FROM (VALUES (1), (t)) v", "WITH a AS (SELECT), t (n) AS NOT MATERIALIZED (SELECT 1) TABLE t", "WITH RECURSIVE t AS (SELECT UNION TABLE t) TABLE t",
				"LOCK TABLE t", "FETCH 1 FROM t", "COPY t TO STDOUT", "DO $$BEGIN EXECUTE 'SELECT'; RAISE 'not from t'; END$$", "SELECT FROM a UNION SELECT n, t"},
		},
		{Reads, TableOf("s", "t")}: {true: {"TABLE s.t", `WITH t AS (SELECT) SELECT FROM db."s" . t`}, false: {"TABLE t", "TABLE r.t"}},
		{Dumps, TableOf("s", "t")}: {true: {"COPY s.t (a, b) TO stdout;", "DECLARE _pg_dump_cursor CURSOR FOR SELECT a FROM ONLY s.t"}},
		{ReadsXmin, TableOf("", "t")}: {
			true: {`SELECT b."Id", b.xmin FROM t AS b`, "SELECT xmin FROM t", "SELECT xmin::text AS xmin FROM t", "SELECT t.xmin FROM t JOIN a ON true", "SELECT 1 FROM t WHERE xmin = $1"},
			false: {"SELECT age(xmin), age(t.xmin) FROM t", "SELECT c.xmin FROM pg_class c, t", "SELECT st_xmin(g) AS xmin FROM t ORDER BY xmin", "SELECT xmin FROM (SELECT f(g) xmin FROM t) s",
				"SELECT xmin(g), backend_xmin FROM t", "SELECT xmin FROM t JOIN pg_replication_slots USING (slot_name)"},
		},
		{ReadsXmin, TableOf("", "pg_class")}: {false: {"SELECT xmin FROM pg_class"}},
		{Notifies, 0}: {
			true:  {"NOTIFY c", "SELECT 1; notify c, 'x'", "SELECT pg_catalog.pg_notify($1, $2)", "DO $$BEGIN IF true THEN NOTIFY c; END IF; END$$", "DO $$BEGIN EXECUTE 'NOTIFY ' || c; END$$"},
			false: {"SELECT notify FROM t", "SELECT 'NOTIFY c', 'pg_notify()'", "DO $$BEGIN notify := CASE WHEN a THEN notify ELSE notify END; END$$"},
		},
		{Listens, 0}:                    {true: {"DO $$BEGIN LISTEN c; END$$"}, false: {"DO $$BEGIN /* clients listen here */ NOTIFY listen; END$$"}},
		{Invokes, NameOf("f")}:          {true: {"SELECT s.F (1)", "CALL f()"}, false: {"SELECT t.f FROM f"}},
		{RunsPrepared, PreparedOf("p")}: {true: {"EXPLAIN EXECUTE p(1)"}},
	} {
		for has, all := range texts {
			for _, text := range all {
				if slices.Contains(References(text), want) != has {
					t.Errorf("%s: want a reference of kind %d: %v", text, want.Kind, has)
				}
			}
		}
	}
}
