package cluster

import (
	"context"
	"fmt"
	"testing"
	"time"

	"quorate/deploy/sandbox"
)

// TestUnloggedRowsStayBehind moves the writes of main and of a shard in every way. The region
// that had them loses the rows of its unlogged tables, and only of these.
func TestUnloggedRowsStayBehind(t *testing.T) {
	t.Parallel() // it mostly waits
	c := Start(t, Options{Regions: 3})
	first := c.Leader()
	second := c.without(first)[0]
	c.Exec(first, "CREATE SCHEMA eu", "CREATE UNLOGGED TABLE t (id int)", "CREATE UNLOGGED TABLE eu.t (id int)", "CREATE TABLE eu.turned (id int PRIMARY KEY)",
		"INSERT INTO eu.turned VALUES (1)", "ALTER TABLE eu.turned SET UNLOGGED")
	write := func(region, sql string) {
		t.Helper()
		c.Eventually(time.Minute, region+" runs "+sql, func(ctx context.Context) error {
			conn := c.Connect(region)
			defer conn.Close(ctx)
			_, err := conn.Exec(ctx, sql)
			return err
		})
	}
	has := func(region, table string, want int) {
		t.Helper()
		c.Eventually(time.Minute, fmt.Sprintf("%s has %d rows in %s", region, want, table), func(ctx context.Context) error {
			conn := c.Connect(region)
			defer conn.Close(ctx)
			var rows int
			if err := conn.QueryRow(ctx, "SELECT count(*) FROM "+table).Scan(&rows); err != nil || rows == want {
				return err
			}
			return fmt.Errorf("it has %d", rows)
		})
	}
	c.AwaitEqual()
	has(second, "eu.turned", 0)

	// Unfolded.
	write(first, "INSERT INTO t VALUES (1); INSERT INTO eu.t VALUES (1)")
	c.ctl("shard", "create", "eu", "--schema", "eu", "--leader", second)
	has(first, "eu.t", 0)
	has(first, "t", 1)

	// Folded, and changed in a way that old rows would refuse.
	write(second, "INSERT INTO eu.t VALUES (2)")
	c.ctl("shard", "fold", "eu")
	write(first, "ALTER TABLE eu.t ADD COLUMN x int NOT NULL")
	c.ctl("shard", "unfold", "eu")
	write(second, "INSERT INTO eu.t VALUES (3, 3)")
	has(second, "eu.t", 1)

	// Main comes and goes beside the shard, while a client reads.
	c.ctl("leader", "transfer", "--to", second)
	has(first, "t", 0)
	write(second, "INSERT INTO t VALUES (2)")
	reader := c.Connect(second)
	must(t, reader, "BEGIN", "TABLE t")
	c.ctl("leader", "transfer", "--to", first)
	has(second, "t", 0)
	must(t, reader, "COMMIT")
	has(second, "eu.t", 1)

	// Main moves while the sidecar is dead and its server runs on.
	write(first, "INSERT INTO t VALUES (3)")
	c.KillNow(first, sandbox.Sidecar)
	write(c.Leader(c.without(first)...), "ALTER TABLE t ADD COLUMN x int NOT NULL")
	c.StartAgain(first)
	c.AwaitEqual()
	has(first, "t", 0)
}
