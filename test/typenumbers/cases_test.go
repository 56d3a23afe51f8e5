package typenumbers

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
	"quorate/test/skip"
)

func TestCases(t *testing.T) {
	r := newRegions(t, shared.Server(t))
	// Replay runs the commands of such a role in subtransactions.
	postgrestest.Exec(t, r.leader.Conn, "CREATE ROLE ordinary", "GRANT CREATE ON DATABASE "+r.leader.name+", "+r.follower.name+" TO ordinary")
	const functions = `CREATE FUNCTION b_in(cstring) RETURNS b LANGUAGE internal STRICT AS 'int4in'; CREATE FUNCTION b_out(b) RETURNS cstring LANGUAGE internal STRICT AS 'int4out'`
	const define = "CREATE TYPE b (INPUT = b_in, OUTPUT = b_out, LIKE = int4)"
	for _, tc := range []struct {
		name  string
		sql   []string
		local []string // the types that keep the server's number
	}{
		{"a shell that was committed keeps the number it got then", []string{"CREATE TYPE b", functions, define}, nil},
		{"a shell that a function committed is known to others", []string{functions, define}, []string{"b"}},
		{"a temporary type", []string{"CREATE TYPE pg_temp.e AS ENUM ('a')", "DROP TYPE pg_temp.e"}, nil},
		{"the first object of a role", []string{"GRANT ALL ON SCHEMA public TO ordinary", "SET ROLE ordinary; CREATE TYPE e AS ENUM ('a'); RESET ROLE"}, nil},
		{"a trusted extension", []string{"GRANT ALL ON SCHEMA public TO ordinary", "SET ROLE ordinary; CREATE EXTENSION ltree; RESET ROLE"}, nil},
		{"an extension that needs another", []string{"CREATE EXTENSION earthdistance CASCADE"}, nil},
		{"an extension whose update adds types", []string{"CREATE EXTENSION btree_gist VERSION '1.2'", "ALTER EXTENSION btree_gist UPDATE"}, nil},
		{"a client cannot choose numbers", []string{`SET quorate.type_numbers = '{"public.d": [20000, 20001, 0, 0]}'`,
			"CREATE DOMAIN d AS text DEFAULT current_setting('quorate.type_numbers')"}, nil},
	} {
		t.Run(tc.name, func(t *testing.T) {
			postgrestest.Exec(t, r.leader.Conn, "DROP SCHEMA public CASCADE", "CREATE SCHEMA public")
			for _, sql := range tc.sql {
				postgrestest.Exec(t, r.leader.Conn, sql)
				r.replay(t)
			}
			agreed := func(db database) []string {
				same(t, "local types of "+db.name, localTypes(t, db.Conn), tc.local)
				return slices.DeleteFunc(numbers(t, db.Conn), func(n string) bool { return slices.Contains(tc.local, strings.Fields(n)[0]) })
			}
			same(t, "types of the follower", agreed(r.follower), agreed(r.leader))
			sound(t, r.leader)
		})
	}

	t.Run("a type that is created again has another number", func(t *testing.T) {
		postgrestest.Exec(t, r.leader.Conn, "BEGIN", "SELECT setseed(0)", "CREATE TYPE again AS (a int)")
		first := column(t, r.leader.Conn, "SELECT 'again'::regtype::oid::text")
		postgrestest.Exec(t, r.leader.Conn, "DROP TYPE again", "SELECT setseed(0)", "CREATE TYPE again AS (a text)", "COMMIT")
		if second := column(t, r.leader.Conn, "SELECT 'again'::regtype::oid::text"); first[0] == second[0] {
			t.Errorf("both have number %s", first[0])
		}
	})

	t.Run("a label is usable in the transaction that created its enum", func(t *testing.T) {
		postgrestest.Since(t, r.leader.server, 17)
		postgrestest.Exec(t, r.leader.Conn, "GRANT ALL ON SCHEMA public TO ordinary", "BEGIN", "SET LOCAL ROLE ordinary", "CREATE TYPE size AS ENUM ('m')", "ALTER TYPE size ADD VALUE 'l'", "ALTER TYPE size ADD VALUE 's' BEFORE 'm'",
			"CREATE TABLE sizes (s size PRIMARY KEY DEFAULT 's')", "INSERT INTO sizes VALUES ('l'), ('m'), ('s')", "ALTER TYPE size RENAME VALUE 'l' TO 'xl'", "COMMIT")
		r.replay(t)
		same(t, "sizes", column(t, r.leader.Conn, "SELECT s::text AS label FROM sizes ORDER BY s"), []string{"s", "m", "xl"})
		sound(t, r.leader)

		postgrestest.Exec(t, r.leader.Conn, "BEGIN", "ALTER TYPE size RENAME TO width", "ALTER TYPE width ADD VALUE 'xs'")
		_, err := r.leader.Exec(t.Context(), "INSERT INTO sizes VALUES ('xs')")
		if refusal, ok := errors.AsType[*pgconn.PgError](err); !ok || refusal.Code != "55P04" {
			t.Errorf("a new label of a committed enum: got %v, want the server's refusal", err)
		}
		postgrestest.Exec(t, r.leader.Conn, "ROLLBACK")
	})

	t.Run("event triggers of the application see the type and may use it", func(t *testing.T) {
		postgrestest.Exec(t, r.leader.Conn, "DROP SCHEMA public CASCADE", "CREATE SCHEMA public",
			`CREATE FUNCTION watch() RETURNS event_trigger LANGUAGE plpgsql AS $$ DECLARE made text := (SELECT object_identity FROM pg_event_trigger_ddl_commands()); BEGIN
				EXECUTE format('COMMENT ON TYPE %s IS ''seen''', made);
				IF made = 'public.stored' THEN
					CREATE TABLE store (s stored[] DEFAULT '{a}');
					INSERT INTO store DEFAULT VALUES;
				END IF; END $$`,
			"CREATE EVENT TRIGGER watch ON ddl_command_end WHEN TAG IN ('CREATE TYPE') EXECUTE FUNCTION watch()",
			"CREATE TYPE seen AS ENUM ('a')", "CREATE TYPE stored AS ENUM ('a')")
		r.replay(t)
		for _, db := range []database{r.leader, r.follower} {
			same(t, "the comment in "+db.name, column(t, db.Conn, "SELECT obj_description('seen'::regtype, 'pg_type')"), []string{"seen"})
			sound(t, db)
		}
		same(t, "local types", localTypes(t, r.leader.Conn), []string{"stored", "stored[]"})
		same(t, "rows", contents(t, r.leader.Conn), []string{"store({a})"})
	})
}

func TestUninstallEndsTheNumbering(t *testing.T) {
	r := newRegions(t, postgrestest.Start(t, nil))
	postgrestest.Exec(t, r.leader.Conn, "CREATE TYPE late AS ENUM ('a')")
	r.replay(t)
	same(t, "types of the follower", numbers(t, r.follower.Conn), numbers(t, r.leader.Conn))

	postgrestest.Exec(t, r.leader.Conn, "SELECT pg_drop_replication_slot(current_database())")
	postgrestest.Exec(t, postgrestest.Connect(t, r.leader.server, "postgres"), "DROP DATABASE "+r.follower.name+" (FORCE)")
	must(t, catalog.Uninstall(t.Context(), r.leader.Conn, catalog.UninstallOptions{}))
	same(t, "what uninstall left", column(t, r.leader.Conn, "SELECT evtname::text FROM pg_event_trigger UNION SELECT proname FROM pg_proc WHERE oid >= 16384"), nil)
	postgrestest.Exec(t, r.leader.Conn, "DO $$ BEGIN CREATE TYPE plain AS ENUM (); END $$")
}

// The types of a database that is older than its cluster have low numbers, which a new server is
// about to give to the row types of other relations.
func TestSeedingKeepsLowNumbers(t *testing.T) {
	source := newDatabase(t, postgrestest.Start(t, nil), "old")
	postgrestest.Exec(t, source.Conn, "CREATE EXTENSION hstore", `DO $$ BEGIN FOR i IN 1..60 LOOP
		EXECUTE format($f$CREATE TYPE e%s AS ENUM ('a'); CREATE TYPE r%1$s AS RANGE (subtype = e%1$s);
			CREATE TABLE t%1$s AS SELECT ARRAY[r%1$s('a', NULL)] AS r, ARRAY['a=>1'::hstore] AS h$f$, i); END LOOP; END $$`)
	seeded := seed(t, source, postgrestest.Start(t, nil))
	same(t, "types", numbers(t, seeded.Conn), numbers(t, source.Conn))
	same(t, "rows", contents(t, seeded.Conn), contents(t, source.Conn))
	same(t, "what the load left", column(t, seeded.Conn, "SELECT typname::text FROM pg_type WHERE NOT typisdefined"), nil)
	sound(t, seeded)
}

// The scripts of these store values and expressions of their own types.
func TestExtensionsBeyondContrib(t *testing.T) {
	s := shared.Server(t)
	for name, value := range map[string]string{"postgis": "'POINT(1 2)'::geometry", "vector": "'[1,2]'::vector"} {
		t.Run(name, func(t *testing.T) {
			if len(column(t, postgrestest.Connect(t, s, "postgres"), "SELECT name::text FROM pg_available_extensions WHERE name = $1", name)) == 0 {
				skip.Because(t, skip.NoThirdParty, "%s", name)
			}
			r := newRegions(t, s)
			postgrestest.Exec(t, r.leader.Conn, "CREATE EXTENSION "+name, "CREATE VIEW v AS SELECT ARRAY["+value+"] AS a", "CREATE TABLE t AS SELECT a[1], a AS b FROM v")
			r.replay(t)
			same(t, "local types", localTypes(t, r.leader.Conn), nil)
			seeded := seed(t, r.leader, s)
			for _, db := range []database{r.leader, r.follower, seeded} {
				same(t, "types of "+db.name, numbers(t, db.Conn), numbers(t, r.leader.Conn))
				sound(t, db)
			}
			for _, db := range []database{seeded, restored(t, seeded)} {
				same(t, "rows of "+db.name, contents(t, db.Conn), contents(t, r.leader.Conn))
			}
		})
	}
}
