package core

import (
	"context"
	"testing"

	"quorate/test/awkward"
	"quorate/test/cluster"
)

// TestBackupAndWipe takes an image under load, and has a region rejoin that has lost all its data. A
// restore from the image and the log after it must equal the cluster.
func TestBackupAndWipe(t *testing.T) {
	c := start(t, steadyLease, cluster.Options{Backup: true})
	leader := c.Leader()
	wiped := c.Others(leader)[1]
	c.LoadAwkward(c.gateway(leader), awkward.Few)
	c.session(c.gateway(leader), "CREATE ROLE shop LOGIN PASSWORD 'secret'",
		"CREATE TABLE orders (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, note text)", "ALTER TABLE orders OWNER TO shop",
		"INSERT INTO orders (note) SELECT md5(n::text) FROM generate_series(1, 2000) n")
	c.awaitFollowing(wiped)
	c.Backup(true)
	c.session(c.gateway(leader), awkward.Upkeep, "ALTER TABLE orders ADD placed timestamptz DEFAULT now()", "DELETE FROM orders WHERE id % 7 = 0",
		"CREATE TABLE keyless AS SELECT n % 3 AS n FROM generate_series(1, 10) n")

	incarnation := c.incarnation(wiped)
	c.Do("wipe "+wiped, func(ctx context.Context) error { return c.Wipe(ctx, wiped) })
	c.awaitCommits()
	c.StartAgain(wiped)
	c.awaitFollowing(wiped)
	if c.incarnation(wiped) == incarnation {
		t.Errorf("%s still has the database that was wiped", wiped)
	}
	c.finish()
	c.compareRegions()
	const marked = `SELECT tginitdeferred FROM pg_trigger WHERE tgname = 'quorate_fence' AND tgrelid = '"Tenant A".words'::regclass`
	var given bool
	if err := c.session(c.DSN(wiped)).QueryRow(t.Context(), marked).Scan(&given); err != nil || !given {
		t.Errorf("the seeded region does not know that the replica identity of a table without a key is Quorate's: %v", err)
	}

	c.Backup(false)
	spare := cluster.Spare(t)
	awkward.WatchLogs(t, spare.LogFile())
	restored := spare.DSN("restored")
	if _, err := c.Restore(restored, "--latest", "--roles"); err != nil {
		t.Fatal(err)
	}
	c.Do("compare the restored database", func(ctx context.Context) error {
		want, err := cluster.StateOf(ctx, c.DSN(leader))
		if err != nil {
			return err
		}
		return want.Differences(ctx, restored, true)
	})
	c.session(restored, awkward.Upkeep)
}
