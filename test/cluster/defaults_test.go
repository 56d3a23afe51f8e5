package cluster

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"quorate/deploy/sandbox"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/sqltext"
)

// TestOtherDefaults gives every setting that a client can make, and the role, another default: in the servers, in both databases
// and for the sidecars' role. The cluster then goes through all that opens sessions. The test's own role keeps the usual values.
func TestOtherDefaults(t *testing.T) {
	t.Parallel() // it mostly waits
	c := Start(t, Options{Regions: 3, OrdinaryRole: true, Backup: true})
	shop := c.InFurther("shop")
	leader := c.Leader()
	const table = `CREATE TABLE items (id serial PRIMARY KEY, at timestamptz DEFAULT '2020-02-01 10:00 IST', ratio float8 DEFAULT 1 / 3.0, note text DEFAULT E'\\ ż')`
	for _, in := range []*Cluster{c, shop} {
		in.Exec(leader, table, "CREATE VIEW noted AS SELECT id FROM items WHERE note IS NOT NULL", "INSERT INTO items DEFAULT VALUES")
	}

	conn := c.Connect(leader)
	must(t, conn, "LOAD 'plpgsql'")
	others := postgrestest.OtherValues(t, conn, "user")
	maps.DeleteFunc(others, func(name, _ string) bool { // These only fill the servers' logs, or belong to one transaction.
		return strings.HasPrefix(name, "debug_print_") || strings.HasPrefix(name, "trace_") || strings.HasPrefix(name, "transaction_") && name != "transaction_timeout"
	})
	usual := []string{"ALTER ROLE postgres SET role = none"}
	for name := range others {
		var statement string
		err := conn.QueryRow(t.Context(), `SELECT format('ALTER ROLE postgres SET %s %s', name, CASE WHEN name LIKE '%libraries' OR name LIKE 'temp_tablespaces' OR name = 'search_path'
			THEN 'FROM CURRENT' ELSE '= ' || quote_literal(setting) END) FROM pg_settings WHERE name = $1`, name).Scan(&statement)
		if err != nil {
			t.Fatal(err)
		}
		usual = append(usual, statement)
	}
	alter := func(giver string) (statements []string) {
		for name, value := range others {
			// The sidecar sets the first itself, and a server's file takes no setting of a library that is not loaded.
			if giver != "SYSTEM" || name != "default_transaction_read_only" && !strings.HasPrefix(name, "plpgsql.") {
				statements = append(statements, fmt.Sprintf("ALTER %s SET %s = %s", giver, name, sqltext.Literal(value)))
			}
		}
		return statements
	}
	c.Exec(leader, "CREATE ROLE owner")
	c.AwaitEqual()
	for _, region := range c.Names { // a server's own roles are not replicated
		runOn(t, c.maintenanceDSN(region), slices.Concat([]string{asOperator}, usual, alter("ROLE quorate"), alter("SYSTEM"),
			[]string{"ALTER ROLE quorate SET role = owner", "SELECT pg_reload_conf()"})...)
	}
	for name, in := range map[string]*Cluster{"app": c, "shop": shop} {
		in.Exec(leader, strings.Join(append(alter("DATABASE "+name), "ALTER DATABASE "+name+" SET role = owner"), ";"))
	}
	writeEverywhere := func() {
		t.Helper()
		for _, in := range []*Cluster{c, shop} {
			in.Exec(c.Leader(), "INSERT INTO items DEFAULT VALUES", "CREATE INDEX CONCURRENTLY passing ON items (at)", "DROP INDEX passing")
			in.AwaitEqual()
		}
	}
	writeEverywhere()

	t.Log("restarts")
	for _, region := range c.Names {
		c.Do("stop the server", func(ctx context.Context) error { return c.StopPostgres(ctx, region, syscall.SIGINT) })
		c.KillNow(region, sandbox.Sidecar)
		c.StartAgain(region)
		c.AwaitEqual()
	}
	writeEverywhere()

	t.Log("a repair")
	o := c.cutOff("INSERT INTO items (note) VALUES ('lost')", "UPDATE items SET ratio = 0 WHERE id = 1")
	c.Do("heal", func(ctx context.Context) error { return c.Heal(ctx) })
	o.recovered()
	o.repaired()

	t.Log("a seeding")
	seeded := c.other(c.Leader())
	before := c.replica(seeded).Incarnation
	c.AllowCopy(seeded)
	c.ctl("replay", "seed", "--region", seeded)
	c.Rarely().Eventually(3*time.Minute, "a new incarnation", func(context.Context) error {
		if now := c.replica(seeded).Incarnation; now == before || now == 0 {
			return fmt.Errorf("it is %x", now)
		}
		return nil
	})
	c.AwaitEqual()
	c.HandOver(seeded)
	writeEverywhere()

	t.Log("a restore")
	c.Backup(true)
	writeEverywhere()
	c.Backup(false)
	spare := Spare(t)
	runOn(t, spare.DSN("postgres"), slices.Concat([]string{"CREATE ROLE restorer SUPERUSER LOGIN"}, usual, alter("ROLE restorer"), alter("SYSTEM"), []string{"SELECT pg_reload_conf()"})...)
	if _, err := c.Restore(strings.Replace(spare.DSN("app"), "postgres@", "restorer@", 1), "--latest", "--roles"); err != nil {
		t.Fatal(err)
	}
	const rows = "SELECT string_agg(i::text, ' ' ORDER BY id) FROM items i"
	if got, err := queryIn[string](t.Context(), spare.DSN("app"), rows); err != nil || got != query[string](c, seeded, rows) {
		t.Errorf("the restored database has %s, %v", got, err)
	}
}
