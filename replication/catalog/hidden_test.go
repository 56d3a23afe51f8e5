package catalog_test

import (
	"errors"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"quorate/deploy/sandbox/postgres"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
)

// application is created by an owner that is no superuser.
var application = []string{
	"SET ROLE owner",
	"CREATE TABLE t (id serial PRIMARY KEY, w text)", "INSERT INTO t (w) VALUES ('a'), ('b')", "GRANT SELECT (id) ON t TO PUBLIC",
	"CREATE FUNCTION one() RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN 1; END'", "CREATE VIEW v AS SELECT one(), id FROM t",
	"CREATE SCHEMA eu", "CREATE TABLE eu.orders (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY)",
	"RESET ROLE",
}

// restrictLine has a random word.
var restrictLine = regexp.MustCompile(`(?m)^\\(un)?restrict .*$`)

func dumpOf(t *testing.T, s *postgres.Server, database, role string, flags ...string) string {
	t.Helper()
	return restrictLine.ReplaceAllString(string(run(t, s, nil, "pg_dump", append(flags, s.DSN(database)+"?user="+role)...)), "")
}

// A dump is, byte for byte, that of a database without Quorate, whatever has happened to Quorate's objects.
func TestDumpHasNothingOfQuorate(t *testing.T) {
	t.Parallel()
	s := postgrestest.Start(t, nil)
	withPrograms(t, s)
	postgrestest.Exec(t, postgrestest.Connect(t, s, "postgres"), "CREATE ROLE owner LOGIN", "CREATE ROLE reader LOGIN IN ROLE pg_read_all_data",
		"CREATE ROLE guest", "CREATE ROLE former SUPERUSER", "CREATE DATABASE plain OWNER owner", "CREATE DATABASE app OWNER owner", "CREATE DATABASE restored")
	client, own := postgrestest.Connect(t, s, "app"), sidecarTo(t, s, "app")
	postgrestest.Exec(t, postgrestest.Connect(t, s, "plain"), application...)
	postgrestest.Exec(t, client, application...)
	want := dumpOf(t, s, "plain", "postgres")
	requireSame := func(t *testing.T, database, role string, flags ...string) {
		t.Helper()
		if got := dumpOf(t, s, database, role, flags...); got != want {
			t.Fatalf("the dump of role %s differs:\n%.2000s", role, differences(want, got))
		}
	}
	install := func() error {
		return catalog.Install(ctx(t), own, catalog.Options{ClusterID: "c", Region: "r1", Level: catalog.LevelMax})
	}
	if err := install(); err != nil {
		t.Fatal(err)
	}
	open(t, own, 1)

	t.Run("roles and filters", func(t *testing.T) {
		requireSame(t, "app", "postgres")
		requireSame(t, "app", "owner")
		requireSame(t, "app", "reader")
		requireSame(t, "app", "owner", "--strict-names", "-N", "quorate", "--exclude-schema=quorate_fence")
		all := run(t, s, nil, "pg_dumpall", "-d", s.DSN("postgres"))
		if line := regexp.MustCompile(`.*quorate.*`).Find(all); line != nil {
			t.Errorf("pg_dumpall has the line %s", line)
		}
	})

	byClient := func(statements ...string) func() error {
		return func() error {
			_, err := client.Exec(ctx(t), strings.Join(statements, ";"))
			return err
		}
	}
	for _, step := range []struct {
		name string
		do   func() error
	}{
		{"grant", byClient("GRANT SELECT ON quorate.status, quorate.identity TO guest", "GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA quorate TO guest")},
		{"grant on a column", byClient("GRANT SELECT (region) ON quorate.regions TO guest")},
		{"grant on a schema", byClient("GRANT USAGE ON SCHEMA quorate_fence TO guest")},
		{"revoke", byClient("REVOKE SELECT ON quorate.lag FROM PUBLIC")},
		{"dropped role", byClient("DROP OWNED BY guest", "DROP ROLE guest")},
		{"new owner", func() error {
			postgrestest.Exec(t, own, "SET LOCAL quorate.bookkeeping = on; ALTER TABLE quorate.published OWNER TO former; SELECT quorate.note_owned()")
			return install()
		}},
		{"reassign", func() error {
			postgrestest.Exec(t, client, "REASSIGN OWNED BY former TO postgres", "DROP ROLE former")
			_, err := announceGlobals(ctx(t), own)
			return err
		}},
		{"incarnation", func() error { return catalog.WriteIncarnation(ctx(t), own, 7) }},
		{"lost feature", func() error { return catalog.SetLostFeatures(ctx(t), own, map[string]string{"types": "a test"}) }},
		{"other functions", func() error {
			postgrestest.Exec(t, own, "UPDATE quorate.version SET objects = 'others'")
			return errors.Join(install(), catalog.SetLostFeatures(ctx(t), own, nil))
		}},
		{"repeated installation", func() error {
			_, err := catalog.Approach(ctx(t), own)
			return errors.Join(err, install())
		}},
	} {
		if err := step.do(); err != nil {
			t.Fatalf("%s: %v", step.name, err)
		}
		t.Run("after "+step.name, func(t *testing.T) { requireSame(t, "app", "owner") })
	}

	t.Run("restores", func(t *testing.T) {
		file := filepath.Join(t.TempDir(), "dump")
		run(t, s, nil, "pg_dump", "-Fd", "-j2", "-f", file, s.DSN("app"))
		for _, database := range []string{"restored", "app"} {
			run(t, s, nil, "pg_restore", "--clean", "--if-exists", "-j2", "-d", s.DSN(database), file)
			requireSame(t, database, "postgres")
		}
	})

	t.Run("after a shard", func(t *testing.T) {
		place(t, own, eu)
		requireSame(t, "app", "owner")
	})

	t.Run("nothing drops plpgsql", func(t *testing.T) {
		refused(t, client, "2BP01", "DROP EXTENSION plpgsql CASCADE")
		postgrestest.Exec(t, own, "BEGIN", "SET LOCAL quorate.bookkeeping = on", "CREATE TYPE public.used AS ENUM ()",
			"CREATE FUNCTION quorate.uses(public.used) RETURNS int RETURN 1", "SELECT quorate.hide_new_objects()")
		refused(t, own, "2BP01", "DROP TYPE public.used CASCADE")
		postgrestest.Exec(t, own, "ROLLBACK")
	})

	t.Run("uninstall", func(t *testing.T) {
		if err := catalog.Remove(ctx(t), own, catalog.UninstallOptions{}); err != nil {
			t.Fatal(err)
		}
		requireSame(t, "app", "owner")
		const rows = `SELECT format('%s dependencies, %s initial privileges', count(*), (SELECT count(*) FROM pg_init_privs))
			FROM pg_depend WHERE 'pg_extension'::regclass IN (classid, refclassid)`
		if got, plain := query[string](t, own, rows), query[string](t, postgrestest.Connect(t, s, "plain"), rows); got != plain {
			t.Errorf("%s are left, and a plain database has %s", got, plain)
		}
	})
}
