package catalog_test

import (
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
	"quorate/replication/preflight"
	"quorate/test/skip"
)

// guarded returns a server whose database app is replicated, and a session of its sidecar
// with the maintenance database.
func guarded(t *testing.T) (*postgres.Server, *pgx.Conn) {
	t.Helper()
	s := postgrestest.Start(t, nil)
	own := sidecar(t, s)
	postgrestest.Exec(t, own, "CREATE DATABASE app", "SELECT pg_replication_origin_create('quorate_0000000000000001')", "CREATE ROLE plain LOGIN")
	guard(t, own)
	return s, own
}

// guard returns the problems that are left.
func guard(t *testing.T, own *pgx.Conn) []string {
	t.Helper()
	found, err := catalog.GuardNeighbours(ctx(t), own, "app", nil, true)
	problems := preflight.NeighbourProblems(found, "app")
	if err != nil {
		t.Fatal(err)
	}
	var texts []string
	for _, p := range problems {
		texts = append(texts, p.Text)
	}
	return texts
}

func TestGuard(t *testing.T) {
	skip.Unless(t, skip.Quick)
	s, own := guarded(t)
	postgrestest.Exec(t, own, "CREATE DATABASE shop OWNER plain")
	shop := postgrestest.Connect(t, s, "shop")
	for _, sql := range []string{
		"CREATE TABLE orders (id int)",
		"CREATE TABLE orders AS SELECT 1 AS id",
		"SELECT 1 AS id INTO orders",
		"CREATE MATERIALIZED VIEW orders AS SELECT 1 AS id",
		"CREATE TABLE orders (id int) PARTITION BY RANGE (id)",
		"CREATE SCHEMA s CREATE TABLE orders (id int)",
		"DO $$ BEGIN CREATE TABLE orders (id int); END $$",
		"CREATE SEQUENCE q",
		"CREATE SCHEMA s CREATE SEQUENCE q",
		"CREATE UNLOGGED SEQUENCE q; ALTER SEQUENCE q SET LOGGED",
	} {
		err := refused(t, shop, "0A000", sql)
		if !strings.Contains(err.Message, "is local to this server") || !strings.Contains(err.Hint, "Create it in a replicated database, such as app.") {
			t.Errorf("%s: %s; %s", sql, err.Message, err.Hint)
		}
	}
	allowed := []string{
		"CREATE TEMP TABLE scratch (id int)", "INSERT INTO scratch VALUES (1)", "CREATE TEMP TABLE more AS SELECT 1 AS id",
		"CREATE UNLOGGED TABLE jobs (id serial)", "INSERT INTO jobs VALUES (1)", "ALTER TABLE jobs ADD COLUMN at timestamptz DEFAULT clock_timestamp()",
		"CREATE VIEW v AS SELECT 1 AS id", "CREATE UNLOGGED SEQUENCE q", "CREATE TEMP SEQUENCE r", "CREATE FUNCTION f() RETURNS int LANGUAGE sql AS 'SELECT 1'", "CREATE EXTENSION pg_trgm",
	}
	postgrestest.Exec(t, shop, allowed...)
	refused(t, shop, "0A000", "ALTER TABLE jobs SET LOGGED")
	refused(t, postgrestest.Connect(t, s, "postgres"), "0A000", "CREATE TABLE t (id int)")
	refused(t, postgrestest.Connect(t, s, "template1"), "0A000", "CREATE TABLE t (id int)")

	// A role that is no superuser, and a session that looks up names elsewhere.
	plain := postgrestest.Connect(t, s, "shop")
	postgrestest.Exec(t, plain, "SET ROLE plain", "SET search_path = mine")
	refused(t, plain, "0A000", "CREATE TABLE public.t (id int)")

	postgrestest.Exec(t, postgrestest.Connect(t, s, "app"), "CREATE TABLE t (id int)")
	if problems := guard(t, own); len(problems) > 0 {
		t.Errorf("problems: %q", problems)
	}
}

// A local database takes no large object, and keeps those that it has. The wrappers leave no trace in a dump, or after the removal.
func TestGuardRefusesLargeObjects(t *testing.T) {
	s, own := guarded(t)
	withPrograms(t, s)
	postgrestest.Exec(t, own, "CREATE DATABASE shop TEMPLATE template0", "CREATE DATABASE trial")
	shop := postgrestest.Connect(t, s, "shop")
	postgrestest.Exec(t, shop, "SELECT lo_from_bytea(7, 'kept')", "ALTER DEFAULT PRIVILEGES REVOKE EXECUTE ON FUNCTIONS FROM PUBLIC")
	for _, scratch := range []catalog.Scratch{nil, {"trial"}} { // the second one replaces the wrappers
		if found, err := catalog.GuardNeighbours(ctx(t), own, "app", scratch, true); err != nil || len(found) > 0 {
			t.Fatal(found, err)
		}
	}
	writes := []string{"lo_creat(-1)", "lo_create(0)", "lo_from_bytea(0, 'x')", "lo_put(7, 0, 'x')", "lowrite(lo_open(7, 131072), 'x')",
		"lo_truncate(lo_open(7, 131072), 1)", "lo_truncate64(lo_open(7, 131072), 1)"}
	trial := postgrestest.Connect(t, s, "trial")
	postgrestest.Exec(t, trial, "SET ROLE plain", "SELECT lo_create(7)")
	for _, call := range writes {
		refused(t, shop, "0A000", "SELECT "+call)
		postgrestest.Exec(t, trial, "SELECT "+call)
	}
	refused(t, postgrestest.Connect(t, s, "postgres"), "0A000", "SELECT lo_create(0)")
	postgrestest.Exec(t, shop, "REVOKE EXECUTE ON FUNCTION lo_creat FROM PUBLIC", "CREATE VIEW made AS SELECT lo_create(0)")
	if dump := string(run(t, s, nil, "pg_dump", s.DSN("shop"))); strings.Contains(dump, "quorate") || !strings.Contains(dump, "6b657074") {
		t.Errorf("the dump names Quorate, or lacks the large object:\n%s", dump)
	}

	app := sidecarTo(t, s, "app")
	postgrestest.Exec(t, own, "CREATE DATABASE further")
	further := sidecarTo(t, s, "further")
	postgrestest.Exec(t, further, "CREATE VIEW made AS SELECT lo_create(0)")
	for _, conn := range []*pgx.Conn{further, app} {
		if err := catalog.Install(ctx(t), conn, catalog.Options{ClusterID: "c", Region: "r1", Level: catalog.LevelMax}); err != nil {
			t.Fatal(err)
		}
	}
	refused(t, postgrestest.Connect(t, s, "further"), "25006", "TABLE made") // by the fence
	further.Close(ctx(t))
	postgrestest.Exec(t, own, "DROP DATABASE further WITH (FORCE)")
	if err := catalog.Uninstall(ctx(t), app, catalog.UninstallOptions{}); err != nil {
		t.Fatal(err)
	}
	postgrestest.Exec(t, shop, "TABLE made", "SELECT lo_put(7, 0, 'x')", "SET ROLE plain", "SELECT lo_from_bytea(0, 'x')")
	refused(t, shop, "42501", "SELECT lo_creat(-1)")
}

// Tables can be older than the guard, or pass it. They are closed to writes, also for a
// session that is writing, and their contents can be moved.
func TestGuardClosesTables(t *testing.T) {
	s, own := guarded(t)
	withPrograms(t, s)
	postgrestest.Exec(t, own, "CREATE DATABASE shop TEMPLATE template0")
	shop := postgrestest.Connect(t, s, "shop")
	postgrestest.Exec(t, shop, "CREATE TABLE orders (id int)", "CREATE TABLE parts (id int) PARTITION BY RANGE (id)", "CREATE TABLE part PARTITION OF parts DEFAULT",
		"INSERT INTO orders VALUES (1)", "CREATE MATERIALIZED VIEW sums AS SELECT count(*) FROM orders")
	check := func(fatal bool) {
		t.Helper()
		_, problems, err := preflight.Check(ctx(t), postgrestest.Connect(t, s, "app"), preflight.CheckOptions{})
		if err != nil || !slices.Contains(problemNames(t, problems, fatal), "other_databases") {
			t.Errorf("%v, %v", problems, err)
		}
	}
	check(true)
	writing := postgrestest.Connect(t, s, "shop")
	postgrestest.Exec(t, writing, "BEGIN", "INSERT INTO orders VALUES (2)")
	want := []string{"database shop on this server holds tables, which are closed to writes because it is local and not replicated"}
	for range 2 {
		if problems := guard(t, own); !slices.Equal(problems, want) {
			t.Errorf("problems: %q", problems)
		}
	}
	check(false)
	if _, err := writing.Exec(ctx(t), "COMMIT"); err == nil {
		t.Error("a transaction that was writing has committed")
	}
	postgrestest.Exec(t, shop, "SET session_replication_role = replica")
	for _, sql := range []string{"INSERT INTO orders VALUES (3)", "UPDATE orders SET id = 2", "DELETE FROM orders", "TRUNCATE orders", "INSERT INTO parts VALUES (1)", "INSERT INTO part VALUES (1)",
		"REFRESH MATERIALIZED VIEW sums", "CREATE TABLE more (id int)"} {
		refused(t, shop, "0A000", sql)
	}

	// The dump has nothing of the guard.
	dump := run(t, s, nil, "pg_dump", "--create", s.DSN("shop"))
	if strings.Contains(string(dump), "quorate") {
		t.Errorf("the dump names Quorate:\n%s", dump)
	}
	file := filepath.Join(t.TempDir(), "dump")
	run(t, s, nil, "pg_dump", "-Fc", "-f", file, s.DSN("shop"))
	run(t, s, nil, "pg_restore", "--exit-on-error", "-d", s.DSN("app"), file) // where no guard is in the way
	if n := query[int](t, postgrestest.Connect(t, s, "app"), "SELECT count(*)::int FROM orders"); n != 1 {
		t.Errorf("%d rows were moved", n)
	}

	// A trigger that a superuser has disabled is back after the next look.
	postgrestest.Exec(t, shop, "ALTER TABLE orders DISABLE TRIGGER ALL", "ALTER EVENT TRIGGER quorate_guard DISABLE", "CREATE TABLE more (id int)")
	check(true)
	guard(t, own)
	refused(t, shop, "0A000", "INSERT INTO orders VALUES (3)")
	refused(t, shop, "0A000", "INSERT INTO more VALUES (3)")
	refused(t, shop, "0A000", "CREATE TABLE even_more (id int)")
	postgrestest.Exec(t, shop, "DROP TABLE more")
}

// Uninstalling takes the guard out of all databases, and the replicated one never keeps it.
func TestGuardGoes(t *testing.T) {
	s, own := guarded(t)
	postgrestest.Exec(t, own, "DROP DATABASE app", "CREATE DATABASE app", "CREATE DATABASE shop", "CREATE DATABASE old TEMPLATE template0", "CREATE DATABASE shut")
	postgrestest.Exec(t, postgrestest.Connect(t, s, "old"), "CREATE TABLE t (id int)")
	guard(t, own)
	const count = `SELECT ((SELECT count(*) FROM pg_event_trigger WHERE evtname LIKE 'quorate_guard%') + (SELECT count(*) FROM pg_proc WHERE proname LIKE 'quorate%' OR oid BETWEEN 16320 AND 16383)
		+ (SELECT count(*) FROM pg_trigger WHERE tgname = 'quorate_guard') + (SELECT count(*) FROM pg_depend WHERE deptype = 'e' AND classid = 'pg_event_trigger'::regclass))::int`
	postgrestest.Exec(t, own, "ALTER DATABASE shut ALLOW_CONNECTIONS false")
	app := sidecarTo(t, s, "app")
	postgrestest.Exec(t, app, "CREATE TABLE t (id int)") // before anything is installed
	if err := catalog.Install(ctx(t), app, catalog.Options{ClusterID: "c", Region: "r1", Level: catalog.LevelMax}); err != nil {
		t.Fatal(err)
	}
	if n := query[int](t, app, "SELECT count(*)::int FROM pg_event_trigger WHERE evtname LIKE 'quorate_guard%'"); n != 0 {
		t.Error("the replicated database has the guard")
	}
	if err := catalog.Uninstall(ctx(t), app, catalog.UninstallOptions{}); err != nil {
		t.Fatal(err)
	}
	for _, db := range []string{"app", "shop", "old", "postgres", "template1"} {
		if n := query[int](t, postgrestest.Connect(t, s, db), count); n != 0 {
			t.Errorf("database %s keeps %d objects", db, n)
		}
	}
	postgrestest.Exec(t, postgrestest.Connect(t, s, "old"), "INSERT INTO t VALUES (1)")
	postgrestest.Exec(t, own, "ALTER DATABASE shut ALLOW_CONNECTIONS true")
	postgrestest.Exec(t, postgrestest.Connect(t, s, "shut"), "CREATE TABLE t (id int)") // its guard does nothing
}

func problemNames(t *testing.T, problems []preflight.Problem, fatal bool) []string {
	t.Helper()
	names := []string{}
	for _, p := range problems {
		if p.Text == "" || p.Mend == "" {
			t.Errorf("%+v: no text or no mend", p)
		}
		if p.Fatal == fatal {
			names = append(names, p.Name)
		}
	}
	slices.Sort(names)
	return names
}

// A scratch database stays one when its pattern is removed. A copy of it, or another name for it, is an ordinary local database.
func TestScratchDatabaseIsKept(t *testing.T) {
	s, own := guarded(t)
	postgrestest.Exec(t, own, "CREATE DATABASE blood_test")
	if _, err := catalog.GuardNeighbours(ctx(t), own, "app", catalog.Scratch{"*_test"}, true); err != nil {
		t.Fatal(err)
	}
	kept := postgrestest.Connect(t, s, "blood_test")
	postgrestest.Exec(t, kept, "CREATE TABLE results (id int)")
	for range 2 {
		found, err := catalog.Neighbours(ctx(t), own, "app", nil)
		if problems := preflight.NeighbourProblems(found, "app"); err != nil || len(problems) != 1 || problems[0].Fatal || !strings.Contains(problems[0].Mend, "database replicate") {
			t.Errorf("%v, %v", problems, err)
		}
		guard(t, own)
		postgrestest.Exec(t, kept, "INSERT INTO results VALUES (1)", "CREATE TABLE more ()", "DROP TABLE more")
	}
	kept.Close(ctx(t))
	postgrestest.Exec(t, own, "CREATE DATABASE copy_test TEMPLATE blood_test", "CREATE DATABASE new_test", "ALTER DATABASE blood_test RENAME TO other_test")
	for _, name := range []string{"copy_test", "new_test", "other_test"} {
		refused(t, postgrestest.Connect(t, s, name), "0A000", "CREATE TABLE more ()")
	}
}
