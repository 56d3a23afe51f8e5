package cluster

import (
	"os/exec"
	"strings"
	"testing"

	"quorate/deploy/sandbox"
	"quorate/sidecar/pgserver"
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
		"SELECT pg_replication_origin_create('quorate_test')", "SELECT pg_replication_origin_session_setup('quorate_test')", "UPDATE orders SET item = 'salt' WHERE id = 2")
	c.awaitOutput(`rows of public.orders \(database my shop\) in `+follower, "status")
	mustHold(t, "the repair", c.ctl("verify", "--database=my shop", "public.orders", "--repair"), follower+": 1 row repaired")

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
	runOn(t, in(follower, "my shop"), "DO $$ BEGIN ASSERT "+readOnly+" = 2, 'not both databases are read-only'; END $$")
	uninstall("--writable")
	runOn(t, in(follower, "my shop"), "INSERT INTO orders VALUES (3)", "CREATE TABLE plain ()", `DO $$ BEGIN ASSERT `+readOnly+` = 0
		AND to_regnamespace('quorate') IS NULL AND NOT EXISTS (SELECT FROM pg_event_trigger) AND NOT EXISTS (SELECT FROM pg_replication_slots), 'the database is not plain'; END $$`)
}
