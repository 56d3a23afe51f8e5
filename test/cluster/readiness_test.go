package cluster

import (
	"context"
	"net/http"
	"testing"
	"time"

	"quorate/deploy/sandbox"
	"quorate/sidecar/status/admin"
	"quorate/test/eventually"
)

// A region that comes back learns of old commits, and must not take them to be new. Replay is slow here, so that a probe
// which passes too early is seen to.
func TestNotReadyBeforeAnOldBacklogIsReplayed(t *testing.T) {
	c := Start(t, Options{Regions: 3})
	leader := c.Leader()
	follower := c.other(leader)
	c.Exec(leader, "CREATE FUNCTION slowly(n int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(0.3); RETURN n; END'",
		"CREATE TABLE t (n serial PRIMARY KEY)", "CREATE INDEX ON t (slowly(n))")
	c.AwaitEqual()

	rows := 0
	for _, absence := range []struct {
		name       string
		begin, end func(context.Context) error
	}{
		{
			"a pause of the sidecar",
			func(ctx context.Context) error { return c.Pause(ctx, follower, sandbox.Sidecar) },
			func(ctx context.Context) error { return c.Resume(ctx, follower, sandbox.Sidecar) },
		},
		{
			"a partition",
			func(ctx context.Context) error { return c.Partition(ctx, follower) },
			func(ctx context.Context) error { return c.Heal(ctx) },
		},
		{
			"a restart, with the backlog in the sidecar's own log", // It goes on voting while its PostgreSQL is down.
			func(ctx context.Context) error { return c.Kill(ctx, follower, sandbox.Postgres) },
			func(ctx context.Context) error {
				c.KillNow(follower, sandbox.Sidecar)
				return c.StartRegion(ctx, follower)
			},
		},
	} {
		c.Do("begin "+absence.name, absence.begin)
		for range 4 {
			c.Exec(leader, "INSERT INTO t DEFAULT VALUES")
			rows++
		}
		time.Sleep(admin.CaughtUpWithin)
		c.Do("end "+absence.name, absence.end)

		often := eventually.Pause{Min: time.Millisecond, Max: time.Millisecond}
		if err := eventually.Poll(t.Context(), time.Minute, often, c.readiness(follower, http.StatusOK)); err != nil {
			t.Fatalf("%s does not get ready after %s: %v", follower, absence.name, err)
		}
		var replayed int
		if err := c.Connect(follower).QueryRow(t.Context(), "SELECT count(*) FROM t").Scan(&replayed); err != nil || replayed != rows {
			t.Errorf("after %s, %s is ready with %d of %d rows that are older than %v (%v)", absence.name, follower, replayed, rows, admin.CaughtUpWithin, err)
		}
	}
}

// Readers of a region see the tables of all shards, so old data in any of them makes it unfit.
func TestNotReadyWhileAShardIsBehind(t *testing.T) {
	c := Start(t, Options{Regions: 3})
	leader := c.Leader()
	follower := c.other(leader)
	c.Exec(leader, "CREATE SCHEMA eu", "CREATE TABLE eu.t (n int PRIMARY KEY)")
	c.Command("shard", "create", "eu", "--schema", "eu", "--leader", leader)
	c.AwaitEqual()
	c.awaitReady(follower, http.StatusOK)

	reader := c.Connect(follower)
	if _, err := reader.Exec(t.Context(), "BEGIN; LOCK eu.t IN SHARE MODE"); err != nil {
		t.Fatal(err)
	}
	c.Exec(leader, "INSERT INTO eu.t VALUES (1)")
	c.awaitReady(follower, http.StatusServiceUnavailable)
	if _, err := reader.Exec(t.Context(), "ROLLBACK"); err != nil {
		t.Fatalf("the region was ready for as long as the reader held up replay: %v", err)
	}
	c.awaitReady(follower, http.StatusOK)
}
