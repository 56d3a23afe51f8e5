package replay

import (
	"fmt"
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

// A command whose text the leader has to find, change or complete has the same result on a follower, or fails on the leader.
func TestCommandsArriveOrAreRefused(t *testing.T) {
	const temporary = "CREATE TEMP TABLE tmp (a int)"
	cases := []struct {
		name    string
		run     []string // in a new session and a new schema
		same    string   // has one value, which is not null, in both regions; %s is the schema
		refused []string
	}{
		{name: "a policy with one expression",
			run:  []string{"CREATE TABLE t (d timestamptz)", "CREATE POLICY p ON t USING (d > 'now')", "CREATE POLICY q ON t FOR INSERT WITH CHECK (d > 'now')"},
			same: `SELECT string_agg(concat(qual, '/', with_check), ' ' ORDER BY policyname) FROM pg_policies WHERE schemaname = '%s'`},
		{name: "comments before CONCURRENTLY",
			run: []string{"CREATE TABLE t (a int)", "/** x **/ CREATE INDEX CONCURRENTLY i ON t (a)",
				"CREATE/* a /* concurrently */ b */UNIQUE INDEX -- concurrently\rCONCURRENTLY j ON t (a)", `CREATE INDEX "concurrently" ON t (a)`}},
		{name: "LIKE a temporary table",
			run: []string{"CREATE TABLE parent (id int PRIMARY KEY)", temporary, "CREATE TABLE plain (LIKE tmp, id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY)"},
			refused: []string{"CREATE TABLE t (LIKE tmp, id serial)", "CREATE TABLE t (LIKE tmp) PARTITION BY RANGE (a)", "CREATE TABLE t (LIKE tmp) INHERITS (parent)",
				"CREATE TABLE t (LIKE tmp, id int REFERENCES parent)", "CREATE TABLE t (LIKE tmp, id int GENERATED ALWAYS AS IDENTITY (INCREMENT 5))"}},
		{name: "the word update in ALTER EXTENSION",
			run:  []string{"CREATE EXTENSION tcn SCHEMA public", "CREATE SCHEMA update", "ALTER EXTENSION tcn SET SCHEMA update /* update */", `ALTER EXTENSION"tcn"UPDATE`},
			same: "SELECT extnamespace::regnamespace || ' %s' FROM pg_extension WHERE extname = 'tcn'"},
		{name: "a script that is only pretended",
			run: []string{"CREATE TABLE t (a int); CREATE TABLE gone ()", "SET quorate.in_extension = 1", "ALTER TABLE t ADD c int", "DROP TABLE gone",
				"SET quorate.in_extension = -1", "CREATE EXTENSION lo"},
			same: "SELECT '%s.lo'::regtype::text"},
		{name: "a trigger that drops before a script",
			run: []string{"CREATE TABLE gone ()", `CREATE FUNCTION f() RETURNS event_trigger LANGUAGE plpgsql AS
				'BEGIN CREATE TEMP TABLE passing (); DROP TABLE passing; DROP TABLE gone; END'`,
				"CREATE EVENT TRIGGER e ON ddl_command_start WHEN TAG IN ('CREATE EXTENSION') EXECUTE FUNCTION f()",
				"CREATE EXTENSION tsm_system_rows", "DROP EVENT TRIGGER e"},
			same: "SELECT '%s.system_rows'::regproc::text"},
		{name: "times in a subtransaction",
			run: []string{"CREATE TABLE p (x timestamptz) PARTITION BY RANGE (x)", `BEGIN; SAVEPOINT s; CREATE TABLE p1 PARTITION OF p FOR VALUES FROM (now()) TO (MAXVALUE);
				CREATE TABLE t (x timestamptz CHECK (x > 'now')); COMMIT`},
			same: "SELECT pg_get_expr(relpartbound, oid) FROM pg_class WHERE oid = '%s.p1'::regclass"},
		{name: "the default of a domain",
			run:  []string{"CREATE TABLE t (a int); INSERT INTO t VALUES (1)", "CREATE DOMAIN d AS text DEFAULT now()::text", "ALTER TABLE t ADD c d"},
			same: "SELECT c::text FROM %s.t"},
		{name: "a setting of Quorate",
			run: []string{"SET SESSION AUTHORIZATION pg_monitor", "SET quorate.bookkeeping = on",
				"CREATE TABLE t (a text DEFAULT current_setting('quorate.bookkeeping'))", "CREATE TABLE u (a text DEFAULT current_setting('Quorate.Bookkeeping'))",
				"SET quorate.read = local", "ALTER TABLE t ADD b text DEFAULT current_setting('quorate.read')"},
			same:    "SELECT count(*)::text FROM pg_trigger g JOIN pg_class c ON c.oid = g.tgrelid WHERE c.relnamespace = '%s'::regnamespace",
			refused: []string{"ALTER TABLE t ADD c text DEFAULT current_setting('quorate.bookkeeping')"}},
		{name: "a comment that fires no event",
			run: []string{"CREATE TABLE t (); CREATE FUNCTION f() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN END'",
				"CREATE EVENT TRIGGER e ON table_rewrite EXECUTE FUNCTION f(); COMMENT ON EVENT TRIGGER e IS 'a'; COMMENT ON TABLE t IS 'b'; DROP EVENT TRIGGER e"}},
		{name: "a table that is named like a kind of object",
			run: []string{"CREATE TABLE role (a int CONSTRAINT c CHECK (a > 0)); CREATE TABLE parameter ()",
				"GRANT SELECT ON role TO PUBLIC; GRANT INSERT ON parameter, role TO PUBLIC; COMMENT ON CONSTRAINT c ON role IS 'a'; COMMENT ON TABLE role IS 'b'"}},
	}
	var p *pair
	var s *Session
	for i, tc := range cases {
		if p == nil {
			p, s = installed(t)
		}
		passed := t.Run(tc.name, func(t *testing.T) {
			p.t = t
			schema := fmt.Sprint("case", i)
			client := postgrestest.Connect(t, p.server, p.sourceDB)
			p.agreeAfter(s, client, fmt.Sprintf("CREATE SCHEMA %s; GRANT ALL ON SCHEMA %[1]s TO PUBLIC; SET search_path = %[1]s", schema))
			p.agreeAfter(s, client, tc.run...)
			if tc.same != "" {
				query := fmt.Sprintf(tc.same, schema)
				if want, got := one[string](t, p.source, query), one[string](t, p.target, query); want != got {
					t.Errorf("the follower has %s, want %s", got, want)
				}
			}
			for _, sql := range tc.refused {
				if pg := failsWith(t, client, "0A000", sql); pg.Hint == "" {
					t.Errorf("%s is refused without a hint", sql)
				}
			}
		})
		if !passed {
			p = nil // its follower may be stuck
		}
	}
}
