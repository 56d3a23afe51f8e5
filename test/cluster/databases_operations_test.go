package cluster

import (
	"bytes"
	"os/exec"
	"strings"
	"testing"

	"quorate/deploy/sandbox"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/sidecar/postgres/pgserver"
)

// An operator's commands see every database, from status to uninstall.
func TestDatabasesForOperators(t *testing.T) {
	t.Parallel()
	c := Start(t, Options{Regions: 3, Settings: map[string]string{"verify.every": "2s"}})
	leader := c.Leader()
	follower := c.other(leader)
	in := func(region, database string) string { return pgserver.WithDatabase(c.DSN(region), database) }
	c.Exec(leader, `CREATE DATABASE "my shop"`)
	runOn(t, in(leader, "my shop"), "CREATE TABLE orders (id int PRIMARY KEY, item text)", "INSERT INTO orders VALUES (1, 'tea'), (2, 'milk')")

	mustHold(t, "status", c.ctl("status"), "databases: app (first), my shop")
	mustHold(t, "verify", c.ctl("verify"), "database my shop: schema (", "database my shop: public.orders (2 rows)")
	if out, err := c.Paxosctl("verify", "--database", "postgres"); err == nil || !strings.Contains(out, "replicates no database of that name") {
		t.Errorf("verify of a local database: %v: %s", err, out)
	}
	if out, err := c.Paxosctl("database", "replicate", "postgres"); err == nil {
		t.Errorf("database postgres is replicated: %s", out)
	}
	c.ctl("doctor", "--schema")

	// An origin keeps the sidecar from noticing the write, as it does not notice a damaged disk.
	runOn(t, in(follower, "my shop"), "SET synchronous_commit = local", "SET session_replication_role = replica",
		"SELECT set_config('quorate.sidecar', 'on', false), pg_replication_origin_create('quorate_0000000000000001_test')", "SELECT set_config('quorate.sidecar', 'on', false), pg_replication_origin_session_setup('quorate_0000000000000001_test')", "UPDATE orders SET item = 'salt' WHERE id = 2")
	c.awaitOutput(`rows of public.orders \(database my shop\) in `+follower, "status")
	mustHold(t, "the repair", c.ctl("verify", "--database=my shop", "public.orders", "--repair"), follower+": 1 row repaired")

	c.scenario(t, "a server is loaded from its dumps", serverIsLoadedFromDumps)

	c.KillNow(follower, sandbox.Sidecar)
	uninstall := func(flags ...string) {
		t.Helper()
		out, err := exec.Command(Daemon(t), append([]string{"uninstall", "--config", c.Region(follower).ConfigFile}, flags...)...).CombinedOutput()
		if err != nil {
			t.Fatalf("quorate uninstall %s: %v: %s", flags, err, out)
		}
	}
	uninstall()
	const readOnly = "(SELECT count(*) FROM pg_db_role_setting WHERE 'default_transaction_read_only=on' = ANY (setconfig))"
	runOn(t, in(follower, "my shop"), "DO $$ BEGIN ASSERT "+readOnly+" = 4, 'not all databases are read-only'; END $$")
	uninstall("--writable")
	runOn(t, in(follower, "my shop"), "INSERT INTO orders VALUES (3)", "CREATE TABLE plain ()", `DO $$ BEGIN ASSERT `+readOnly+` = 0
		AND to_regnamespace('quorate') IS NULL AND NOT EXISTS (SELECT FROM pg_event_trigger) AND NOT EXISTS (SELECT FROM pg_replication_slots), 'the database is not plain'; END $$`)
}

// serverIsLoadedFromDumps runs the two pipelines of docs/guides/databases.md through a follower's gateway.
func serverIsLoadedFromDumps(t *testing.T, c *Cluster) {
	old := postgrestest.Start(t, nil)
	admin := postgrestest.Connect(t, old, "postgres")
	fill := func(database string) {
		postgrestest.Exec(t, admin, "CREATE DATABASE "+database+" OWNER editor TEMPLATE template0 LOCALE 'C' CONNECTION LIMIT 50", "ALTER DATABASE "+database+" SET work_mem = '9MB'",
			"COMMENT ON DATABASE "+database+" IS 'pages'", "REVOKE TEMPORARY ON DATABASE "+database+" FROM PUBLIC")
		postgrestest.Exec(t, postgrestest.Connect(t, old, database), "SET ROLE editor", "CREATE TABLE pages (id serial PRIMARY KEY, title text UNIQUE)",
			"INSERT INTO pages (title) SELECT 'page ' || n FROM generate_series(1, 100) n", "GRANT SELECT ON pages TO visitors")
	}
	gateway := pgserver.WithDatabase(c.GatewayAt(c.other(c.Leader()), "gateway", ""), "postgres")
	pipe := func(from, to []string) string {
		dump, err := exec.CommandContext(t.Context(), from[0], from[1:]...).Output()
		if err != nil {
			t.Fatalf("%s: %v", from[0], err)
		}
		load := exec.CommandContext(t.Context(), to[0], to[1:]...)
		var complaints strings.Builder
		load.Stdin, load.Stderr = bytes.NewReader(dump), &complaints
		if err := load.Run(); err != nil {
			t.Fatalf("%s: %v: %s", to[0], err, &complaints)
		}
		return strings.TrimSpace(complaints.String())
	}
	postgrestest.Exec(t, admin, "CREATE ROLE visitors", "CREATE ROLE editor LOGIN PASSWORD 'secret' IN ROLE visitors")
	fill("wiki")
	if said := pipe([]string{"pg_dumpall", "-d", old.DSN("postgres")}, []string{"psql", "-X", gateway}); said != `ERROR:  role "postgres" already exists` {
		t.Errorf("psql says: %s", said)
	}
	fill("blog")
	if said := pipe([]string{"pg_dump", "-Fc", old.DSN("blog")}, []string{"pg_restore", "-C", "-d", gateway}); said != "" {
		t.Errorf("pg_restore says: %s", said)
	}
	for _, database := range []string{"wiki", "blog"} {
		c.awaitIn(database, `SELECT concat_ws(' ', (SELECT count(*) FROM pages), has_table_privilege('visitors', 'pages', 'SELECT'), has_database_privilege('visitors', oid, 'TEMPORARY'),
			datdba::regrole, datcollate, datconnlimit, current_setting('work_mem'), shobj_description(oid, 'pg_database')) FROM pg_database WHERE datname = current_database()`,
			"100 t f editor C 50 9MB pages", c.Names...)
	}
}
