package cluster

import (
	"fmt"
	"testing"

	"quorate/deploy/sandbox"
)

// TestBatchFillsTheLockTable: a follower that was away catches up with transactions that fit the lock
// table one at a time, but not together.
func TestBatchFillsTheLockTable(t *testing.T) {
	t.Parallel()
	c := Start(t, Options{Regions: 3})
	leader := c.Leader()
	away := c.other(leader)
	// Each row stands for a transaction on a thousand tables and indexes.
	c.Exec(leader, `CREATE FUNCTION locks(id int) RETURNS bigint LANGUAGE plpgsql IMMUTABLE AS $$ BEGIN
			RETURN (SELECT count(pg_advisory_xact_lock(id, n)) FROM generate_series(1, 1000) n); END $$`,
		"CREATE TABLE t (id int PRIMARY KEY CHECK (locks(id) > 0))")
	c.AwaitEqual()
	c.KillNow(away, sandbox.Sidecar)
	conn := c.Connect(leader)
	for id := range 100 {
		must(t, conn, fmt.Sprintf("INSERT INTO t VALUES (%d)", id))
	}
	c.StartAgain(away)
	c.AwaitEqual()
	if c.logged(away, "applying it in parts") == 0 {
		t.Error("no batch has filled the lock table: the test has shown nothing")
	}
}
