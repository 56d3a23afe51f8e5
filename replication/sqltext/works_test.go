package sqltext

import (
	"slices"
	"testing"
)

// refusable lists what a follower's refusals take from a text.
func refusable(text string) (all []string) {
	names := map[Name]string{}
	for _, name := range []string{"s", "t", "f", "pg_class", "pg_cache"} {
		names[NameOf(name)] = name
	}
	add := func(has bool, what string) {
		if has {
			all = append(all, what)
		}
	}
	for _, w := range Analyze(text, false).Works() {
		add(w.Notifies, "notifies")
		add(w.Listens, "listens")
		add(w.Executes == PreparedOf("p"), "executes p")
		for _, u := range w.Uses {
			name := names[u.Name]
			if u.Schema != 0 {
				name = names[u.Schema] + "." + name
			}
			add(u.Planned && u.How == Runs, "calls "+name)
			add(u.Planned && u.How != Runs && !u.Dumps, "reads "+name)
			add(u.Planned && u.Dumps, "dumps "+name)
			add(u.Planned && u.Xmin, "xmin of "+name)
		}
	}
	return all
}

func TestPlannedUses(t *testing.T) {
	for want, texts := range map[string]map[bool][]string{
		"reads t": {
			true: {"TABLE t", "select * from T", `SELECT 1 FROM a, ONLY "t" x`, "SELECT FROM a JOIN b ON a.n = b.order, t",
				"SELECT FROM (a LEFT JOIN (t CROSS JOIN b) ON true)",
				"SELECT (SELECT 1 FROM t)", "WITH t AS (TABLE t) TABLE t", "SELECT FROM f() WITH ORDINALITY, t",
				"SELECT FROM (SELECT 1 WHERE true) s, t", "COPY (TABLE t) TO STDOUT",
				"SELECT * FROM (WITH t AS (SELECT 5) SELECT * FROM t) x, t", "(WITH RECURSIVE t AS (SELECT) TABLE t) UNION TABLE t",
				"WITH RECURSIVE a AS (SELECT) SELECT FROM (WITH t AS (TABLE t) TABLE t) x",
				"EXPLAIN SELECT FROM t", "CREATE TEMP TABLE c AS TABLE t",
				"PREPARE p AS TABLE t", "SELECT 1 LIMIT 1; DO $$BEGIN PERFORM FROM t; END$$", "DO $$BEGIN EXECUTE 'TABLE t'; END$$",
				"DO $$BEGIN EXECUTE 'SELECT FROM t WHERE ' || a; END$$", "SELECT query_to_xml('TABLE t', true, true, '')",
				"SELECT table_to_xml('t'::regclass, true, true, '')"},
			false: {"SELECT t, a.t, 'FROM t' FROM a t -- FROM t", "TABLE s.t", `TABLE "T"`, "SELECT FROM t(1)",
				"SELECT extract(day FROM t), a IS DISTINCT FROM t FROM a",
				"SELECT FROM a ORDER BY n, t", "SELECT FROM a JOIN b USING (n, t)", "SELECT FROM a JOIN b ON n = ARRAY[1, t]",
				"SELECT FROM (SELECT n, t FROM a) s (n, t)",
				"SELECT FROM (VALUES (1), (t)) v", "WITH a AS (SELECT), t (n) AS NOT MATERIALIZED (SELECT 1) TABLE t",
				"WITH RECURSIVE t AS (SELECT UNION TABLE t) TABLE t",
				"SELECT FROM (WITH t AS (SELECT) TABLE t) x, (WITH t AS (SELECT) TABLE t) y",
				"WITH t AS (SELECT) SELECT FROM (WITH t AS (TABLE t) TABLE t) x, t",
				"LOCK TABLE t", "FETCH 1 FROM t", "COPY t TO STDOUT", "DO $$BEGIN EXECUTE 'SELECT'; RAISE 'not from t'; END$$",
				"SELECT FROM a UNION SELECT n, t",
				"DO $$BEGIN EXECUTE 'SELECT $1' USING 'from t'; END$$", "CREATE VIEW v AS SELECT query_to_xml('TABLE t', true, true, '')", "TABLE pg_temp.t",
				"CREATE TEMP TABLE c AS TABLE t WITH NO DATA"},
		},
		"reads pg_cache": {true: {"TABLE pg_cache"}},
		"reads s.t":      {true: {"TABLE s.t", `WITH t AS (SELECT) SELECT FROM db."s" . t`}, false: {"TABLE t", "TABLE r.t"}},
		"dumps s.t":      {true: {"COPY s.t (a, b) TO stdout;", "DECLARE _pg_dump_cursor CURSOR FOR SELECT a FROM ONLY s.t"}},
		"xmin of t": {
			true: {`SELECT b."Id", b.xmin FROM t AS b`, "SELECT xmin FROM t", "SELECT xmin::text AS xmin FROM t",
				"SELECT t.xmin FROM t JOIN a ON true", "SELECT 1 FROM t WHERE xmin = $1",
				"SELECT id AS xmin, xmin::text FROM t", "SELECT id AS xmin FROM t WHERE xmin::text <> '1'", "SELECT id xmin FROM t ORDER BY xmin::text",
				"SELECT id xmin, rank() OVER (ORDER BY xmin) FROM t", "SELECT id FROM t GROUP BY id, xmin", "SELECT 1 UNION SELECT xmin FROM t ORDER BY xmin",
				"SELECT DISTINCT n, xmin FROM t", "SELECT f(v => xmin) FROM t", "SELECT FROM t, f(xmin)", "SELECT 1 xmin UNION SELECT xmin FROM t",
				"DO $$BEGIN SELECT n, xmin INTO a, xmin FROM t; END$$", "DO $$BEGIN SELECT INTO a, b n, xmin FROM t; END$$"},
			false: {"SELECT age(xmin), age(t.xmin) FROM t", "SELECT c.xmin FROM pg_class c, t", "SELECT st_xmin(g) AS xmin FROM t ORDER BY xmin",
				"SELECT xmin FROM (SELECT f(g) xmin FROM t) s",
				"SELECT xmin(g), backend_xmin FROM t", "SELECT xmin FROM t JOIN pg_replication_slots USING (slot_name)",
				"SELECT min(x)::numeric xmin FROM t ORDER BY xmin", "SELECT 0 xmin, a[1] xmin, 'a' xmin, x xmin FROM t",
				"SELECT DISTINCT ON (xmin) x AS xmin FROM t ORDER BY xmin DESC, n", "SELECT n, x AS xmin FROM t GROUP BY ROLLUP (n, xmin) LIMIT 1",
				"WITH c AS (SELECT x AS xmin FROM t) SELECT xmin + 1 FROM c", "SELECT xmin FROM json_to_record('{}') AS r(xmin int), t",
				"SELECT f(xmin => 0), f(xmin := x) FROM t",
				"SELECT b.xmin FROM t, f(x) b (xmax, xmin)", "SELECT x AS xmin FROM a UNION SELECT x FROM t ORDER BY xmin",
				"DO $$BEGIN SELECT max(x), min(x) INTO xmax, xmin FROM t; END$$", "DO $$BEGIN SELECT 1, x FROM t INTO STRICT r.a, xmin; END$$",
				"DO $$BEGIN IF xmin > 0 THEN xmin := x FROM t; END IF; END$$",
				"DO $$#variable_conflict use_variable\nDECLARE xmin int; BEGIN PERFORM FROM t WHERE x > xmin; END$$"},
		},
		"xmin of pg_class": {false: {"SELECT xmin FROM pg_class"}},
		"notifies": {
			true: {"NOTIFY c", "SELECT 1; notify c, 'x'", "SELECT pg_catalog.pg_notify($1, $2)", "DO $$BEGIN IF true THEN NOTIFY c; END IF; END$$",
				"DO $$BEGIN EXECUTE 'NOTIFY ' || c; END$$",
				"DO $$BEGIN CASE WHEN a THEN NULL; END CASE; IF a THEN NOTIFY c; END IF; END$$"},
			false: {"SELECT notify FROM t", "SELECT 'NOTIFY c', 'pg_notify()'", "DO $$BEGIN notify := CASE WHEN a THEN notify ELSE notify END; END$$",
				"DO $$DECLARE notify bool; BEGIN END$$"},
		},
		"listens":    {true: {"DO $$BEGIN LISTEN c; END$$"}, false: {"DO $$BEGIN /* clients listen here */ NOTIFY listen; END$$"}},
		"calls f":    {true: {"SELECT F (1)", "DO $$BEGIN EXECUTE f(); END$$", "CALL f()"}, false: {"SELECT t.f FROM f"}},
		"executes p": {true: {"EXPLAIN EXECUTE p(1)"}},
	} {
		for has, all := range texts {
			for _, text := range all {
				if slices.Contains(refusable(text), want) != has {
					t.Errorf("%s: want %q: %v", text, want, has)
				}
			}
		}
	}
}

func TestSetsIsolation(t *testing.T) {
	for text, want := range map[string]bool{
		"SET default_transaction_isolation = serializable": true, `SET U&"default_transaction_isol\0061tion" = serializable`: true,
		"SELECT set_config($1, $2, false)": true, "SELECT set_config('default_' || a, b, $1)": true, "UPDATE pg_settings SET setting = $1": true,
		"DO $$BEGIN EXECUTE a; END$$":     true,
		"SELECT set_config($1, $2, true)": false, "SELECT set_config('a.b', $1, false)": false, "SET search_path = s": false, "SELECT f(n) FROM t": false,
	} {
		if got := Analyze(text, false).Works()[0].SetsIsolation; got != want {
			t.Errorf("%s: SetsIsolation is %t", text, got)
		}
	}
}

func TestMergeInRoutine(t *testing.T) {
	w := AnalyzeRoutine("plpgsql", "BEGIN MERGE INTO t USING s ON true WHEN MATCHED THEN UPDATE SET n = 1; END").Works()[0]
	if !slices.ContainsFunc(w.Uses, func(u Use) bool { return u.Name == NameOf("t") && u.How&Updates != 0 }) {
		t.Errorf("no use fires the table's triggers: %+v", w.Uses)
	}
}
