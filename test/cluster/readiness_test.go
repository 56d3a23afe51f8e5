package cluster

import (
	"fmt"
	"net/http"
	"testing"
	"time"

	"quorate/deploy/sandbox"
	"quorate/sidecar/status/admin"
)

// A sidecar goes on voting while its PostgreSQL is down. When it is restarted, it finds a backlog in its own log, and must not
// take that to be new.
func TestNotReadyBeforeAnOldBacklogIsReplayed(t *testing.T) {
	c := Start(t, Options{Regions: 3})
	leader := c.Leader()
	follower := c.other(leader)
	c.Exec(leader, "CREATE FUNCTION slowly(n int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(0.3); RETURN n; END'",
		"CREATE TABLE t (n int PRIMARY KEY)", "CREATE INDEX ON t (slowly(n))")
	c.AwaitEqual()

	c.KillNow(follower, sandbox.Postgres)
	c.awaitReady(follower, http.StatusServiceUnavailable)
	const rows = 10
	for n := range rows {
		c.Exec(leader, fmt.Sprintf("INSERT INTO t VALUES (%d)", n))
	}
	time.Sleep(admin.CaughtUpWithin)
	c.KillNow(follower, sandbox.Sidecar)
	c.StartAgain(follower)

	c.awaitReady(follower, http.StatusOK)
	var replayed int
	if err := c.Connect(follower).QueryRow(t.Context(), "SELECT count(*) FROM t").Scan(&replayed); err != nil || replayed != rows {
		t.Errorf("%s is ready with %d of %d rows that are older than %v (%v)", follower, replayed, rows, admin.CaughtUpWithin, err)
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
