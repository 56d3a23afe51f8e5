package catalog_test

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
)

// A command is in the log where its transaction commits. What others have committed since
// it ran is before it there, and must not become part of what it concerns.
func TestOverlappingTransactions(t *testing.T) {
	t.Parallel()
	s := postgrestest.Start(t, nil)
	own, client := leader(t, s, "from_here")
	region(t, s, "to_there")
	other := postgrestest.Connect(t, s, "from_here")
	replay := postgrestest.Connect(t, s, "to_there")
	postgrestest.Exec(t, own, "CREATE ROLE reader")
	postgrestest.Exec(t, replay, "SELECT pg_replication_origin_create('quorate_main')", "SELECT pg_replication_origin_session_setup('quorate_main')",
		"SET session_replication_role = replica")
	postgrestest.Exec(t, client, "CREATE TABLE a ()", `CREATE SCHEMA "to all"`, `CREATE TABLE "to all"."b ""c" (id serial)`, "CREATE VIEW v AS SELECT 1 AS x",
		"CREATE FUNCTION f(int, text[]) RETURNS int LANGUAGE sql AS 'SELECT 1'", "CREATE PROCEDURE p(int) LANGUAGE sql AS 'SELECT 1'", "CREATE AGGREGATE total(int) (sfunc = int4pl, stype = int)", "CREATE SCHEMA empty",
		"CREATE TABLE named (id serial PRIMARY KEY, n int UNIQUE CHECK (n > 0) CHECK (n > 0) CHECK (n < 9), f int REFERENCES named); CREATE INDEX ON named (n); ALTER TABLE named RENAME TO former", "CREATE TABLE source (id serial PRIMARY KEY, n int UNIQUE)", "CREATE TABLE bare (n int)")
	follow := func(t *testing.T) {
		t.Helper()
		for _, content := range captured(t, own) {
			if err := pgx.BeginFunc(ctx(t), replay, func(tx pgx.Tx) error { return catalog.ReplayDDL(ctx(t), tx, content) }); err != nil {
				t.Fatalf("%s: %v", content, err)
			}
		}
	}
	for _, tc := range []struct{ command, meanwhile string }{
		{`GRANT SELECT, INSERT ON ALL TABLES IN SCHEMA public, "to all", empty TO reader WITH GRANT OPTION`, "CREATE TABLE younger (id serial)"},
		{`REVOKE INSERT ON ALL TABLES IN SCHEMA public FROM reader; GRANT USAGE ON ALL SEQUENCES IN SCHEMA "to all" TO reader, PUBLIC`, "CREATE TABLE another ()"},
		{"REVOKE ALL ON ALL FUNCTIONS IN SCHEMA public FROM PUBLIC; GRANT ALL ON ALL PROCEDURES IN SCHEMA public TO reader", "CREATE FUNCTION f(int) RETURNS int LANGUAGE sql AS 'SELECT 1'"},
		{"GRANT ALL ON ALL ROUTINES IN SCHEMA public TO reader; GRANT ALL ON ALL TABLES IN SCHEMA empty TO reader", "CREATE TABLE empty.t ()"},
		{"DROP TABLE IF EXISTS a, later CASCADE", "CREATE TABLE later ()"},
		{"CREATE TABLE named (id serial PRIMARY KEY, n int UNIQUE CHECK (n > 0) CHECK (n > 0) CHECK (n < 9), f int REFERENCES named); CREATE INDEX ON named (n)", "DROP TABLE former"},
		{"CREATE TABLE alike (LIKE source INCLUDING ALL)", "CREATE INDEX ON source (n)"},
		{"CREATE TABLE bare_too (LIKE bare INCLUDING ALL)", "CREATE INDEX ON bare (n)"},
		{"DROP VIEW IF EXISTS v, w", "CREATE VIEW w AS SELECT 1 AS x"},
		{"DROP FUNCTION IF EXISTS f(int, text[]), g", "CREATE FUNCTION g(text) RETURNS int LANGUAGE sql AS 'SELECT 1'"},
		{"DROP ROUTINE IF EXISTS total(int), p(int), h(int) CASCADE", "CREATE FUNCTION h(int) RETURNS int LANGUAGE sql AS 'SELECT 1'"},
	} {
		postgrestest.Exec(t, client, "BEGIN", tc.command)
		postgrestest.Exec(t, other, tc.meanwhile)
		postgrestest.Exec(t, client, "COMMIT")
		follow(t)
		if got, want := schemaOf(t, s, "to_there"), schemaOf(t, s, "from_here"); got != want {
			t.Errorf("%s: schemas differ (- leader, + follower):\n%s", tc.command, differences(want, got))
		}
	}

	// New objects of each kind meet random changes of the default privileges.
	const everything = `CREATE SCHEMA @; CREATE TABLE @."a b" (id serial); ALTER TABLE @."a b" ADD n int GENERATED ALWAYS AS IDENTITY; CREATE VIEW @.v AS SELECT 1 AS x;
		CREATE MATERIALIZED VIEW @.m AS SELECT 1 AS x WITH NO DATA; CREATE TYPE @.e AS ENUM (); CREATE TYPE @.c AS (n int); CREATE DOMAIN @.d int; CREATE TYPE @.shell;
		CREATE FUNCTION @."shell (out)"(@.shell) RETURNS cstring LANGUAGE internal AS 'int4out';
		CREATE FUNCTION @.f(@.e[]) RETURNS int LANGUAGE sql AS 'SELECT 1'; CREATE PROCEDURE @.p(OUT n int) LANGUAGE sql AS 'SELECT 1'; CREATE AGGREGATE @.total(int) (sfunc = int4pl, stype = int)`
	postgrestest.Exec(t, own, `CREATE ROLE "Odd ""one"""`)
	random := rand.New(rand.NewPCG(1, 2))
	pick := func(among ...string) string { return among[random.IntN(len(among))] }
	for round := range 6 {
		postgrestest.Exec(t, client, "BEGIN", strings.ReplaceAll(everything, "@", fmt.Sprint("defaults_", round)))
		for _, kind := range []string{"TABLES", "SEQUENCES", "ROUTINES", "TYPES", "SCHEMAS"} {
			role := pick("reader", `"Odd ""one"""`, "CURRENT_USER")
			postgrestest.Exec(t, other, "ALTER DEFAULT PRIVILEGES "+strings.ReplaceAll(pick("GRANT ALL ON @ TO PUBLIC", "GRANT ALL ON @ TO "+role, "GRANT ALL ON @ TO "+role+" WITH GRANT OPTION",
				"REVOKE ALL ON @ FROM PUBLIC, CURRENT_USER, "+role), "@", kind))
		}
		postgrestest.Exec(t, client, "COMMIT")
		follow(t)
		if got, want := privilegesOf(t, replay), privilegesOf(t, client); got != want {
			t.Fatalf("round %d: privileges differ (- leader, + follower):\n%s", round, differences(want, got))
		}
		postgrestest.Exec(t, client, fmt.Sprintf("DROP SCHEMA defaults_%d CASCADE", round))
	}

	// The server alone lets both commands of these pairs commit, with the removal first.
	const enum, function = "CREATE TYPE @.e AS ENUM ('a')", "CREATE FUNCTION @.f() RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT 1'"
	for i, tc := range []struct{ setup, command, removal string }{
		{enum, "ALTER TYPE @.e ADD VALUE IF NOT EXISTS 'b'", "DROP TYPE @.e"},
		{enum, "ALTER TYPE @.e ADD VALUE 'b'", "DROP TYPE @.e; " + enum},
		{enum, "ALTER TYPE @.e ADD VALUE 'b'", "ALTER TYPE @.e RENAME TO other"},
		{enum, "CREATE TABLE @.t (e @.e[])", "DROP TYPE @.e"},
		{"CREATE DOMAIN @.d int", "ALTER DOMAIN @.d ADD CHECK (VALUE > 0)", "DROP DOMAIN @.d"},
		{function, "CREATE VIEW @.v AS SELECT @.f()", "DROP FUNCTION @.f"},
		{function + "; CREATE TABLE @.t (n int)", "ALTER TABLE @.t ALTER n SET DEFAULT @.f()", "DROP FUNCTION @.f"},
		{"CREATE SEQUENCE @.s", "CREATE TABLE @.t (n int DEFAULT nextval('@.s'))", "DROP SEQUENCE @.s"},
		{"SELECT", function, "DROP SCHEMA @"},
		{"SELECT", "ALTER DEFAULT PRIVILEGES IN SCHEMA @ GRANT SELECT ON TABLES TO reader", "DROP SCHEMA @"},
		{"CREATE TEXT SEARCH CONFIGURATION @.c (PARSER = default)", "ALTER TEXT SEARCH CONFIGURATION @.c ADD MAPPING FOR word WITH simple", "DROP TEXT SEARCH CONFIGURATION @.c"},
	} {
		for j, order := range [][2]string{{tc.removal, tc.command}, {tc.command, tc.removal}} {
			in := strings.NewReplacer("@", fmt.Sprintf("s%d_%d", i, j)).Replace
			t.Run(in(order[0]+", "+order[1]), func(t *testing.T) {
				postgrestest.Exec(t, client, in("CREATE SCHEMA @"), in(tc.setup), "BEGIN", in(order[0]))
				overtake(t, own, client, other, in(order[1]), j == 0)
				follow(t)
			})
		}
	}
	if got, want := schemaOf(t, s, "to_there"), schemaOf(t, s, "from_here"); got != want {
		t.Errorf("schemas differ (- leader, + follower):\n%s", differences(want, got))
	}
}

// privilegesOf lists the privileges on the schemas defaults_N and their objects. A dump would also tell their order apart.
func privilegesOf(t *testing.T, conn *pgx.Conn) string {
	t.Helper()
	var lines string
	err := conn.QueryRow(ctx(t), `SELECT string_agg(concat_ws(' ', o.name, item), E'\n' ORDER BY o.name, item::text) FROM (
			SELECT oid, nspname, coalesce(nspacl, acldefault('n', nspowner)) FROM pg_namespace
			UNION ALL SELECT relnamespace, relname, coalesce(relacl, acldefault(CASE relkind WHEN 'S' THEN 's' ELSE 'r' END::"char", relowner)) FROM pg_class
			UNION ALL SELECT pronamespace, proname, coalesce(proacl, acldefault('f', proowner)) FROM pg_proc
			UNION ALL SELECT typnamespace, typname, coalesce(typacl, acldefault('T', typowner)) FROM pg_type) o (schema, name, acl)
		LEFT JOIN unnest(o.acl) item ON true WHERE o.schema::regnamespace::text LIKE 'defaults%'`).Scan(&lines)
	if err != nil {
		t.Fatal(err)
	}
	return lines
}

// overtake runs a command in a transaction of second, beside the open one of first. Unless the command
// waits, firstWins says which of the two commits first. The command may fail.
func overtake(t *testing.T, watcher, first, second *pgx.Conn, command string, firstWins bool) {
	t.Helper()
	postgrestest.Exec(t, second, "BEGIN")
	pid, done := second.PgConn().PID(), make(chan struct{})
	go func() {
		defer close(done)
		_, _ = second.Exec(ctx(t), command)
	}()
	for waits := false; !waits; {
		select {
		case <-done:
			if firstWins {
				first, second = second, first
			}
			postgrestest.Exec(t, second, "COMMIT")
			postgrestest.Exec(t, first, "COMMIT")
			return
		case <-time.After(5 * time.Millisecond):
		}
		err := watcher.QueryRow(ctx(t), "SELECT wait_event_type IN ('Lock', 'Timeout') IS TRUE FROM pg_stat_activity WHERE pid = $1", pid).Scan(&waits)
		if err != nil {
			t.Fatal(err)
		}
	}
	postgrestest.Exec(t, first, "COMMIT")
	<-done
	postgrestest.Exec(t, second, "COMMIT")
}
