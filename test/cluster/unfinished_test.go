package cluster

import (
	"fmt"
	"strings"
	"testing"
)

// What interrupted commands leave reaches all regions, also one that is seeded afterwards, and that region can
// complete the commands as the leader.
func interruptedCommands(t *testing.T, c *Cluster) {
	leader := c.Leader()
	c.Exec(leader, "CREATE TABLE left_over (day int, n int) PARTITION BY LIST (day)", "CREATE TABLE left_day PARTITION OF left_over FOR VALUES IN (1)",
		"INSERT INTO left_over VALUES (1, 1), (1, 1)")
	client, reader := c.Connect(leader), c.Connect(leader)
	fails := func(code, sql string) {
		t.Helper()
		if _, err := client.Exec(t.Context(), sql); err == nil || !strings.Contains(err.Error(), code) {
			t.Fatalf("%s: got %v, want %s", sql, err, code)
		}
	}
	fails("23505", "CREATE UNIQUE INDEX CONCURRENTLY left_once ON left_day (n)")
	if _, err := reader.Exec(t.Context(), "BEGIN; SELECT FROM left_over"); err != nil {
		t.Fatal(err)
	}
	if _, err := client.Exec(t.Context(), "SET lock_timeout = '500ms'"); err != nil {
		t.Fatal(err)
	}
	fails("55P03", "ALTER TABLE left_over DETACH PARTITION left_day CONCURRENTLY")
	if _, err := reader.Exec(t.Context(), "COMMIT"); err != nil {
		t.Fatal(err)
	}
	const leftOver = `EXISTS (SELECT FROM pg_index WHERE indexrelid = to_regclass('left_once') AND NOT indisvalid)
		AND EXISTS (SELECT FROM pg_inherits WHERE inhrelid = to_regclass('left_day') AND inhdetachpending)`
	c.awaitInEach(leftOver, c.Names)

	seeded := c.other(leader)
	c.AllowCopy(seeded)
	database := query[uint32](c, seeded, "SELECT oid FROM pg_database WHERE datname = current_database()")
	c.ctl("replay", "seed", "--region", seeded)
	c.awaitInEach(fmt.Sprintf("(SELECT oid <> %d FROM pg_database WHERE datname = current_database()) AND %s", database, leftOver), []string{seeded})
	c.AwaitEqual()

	c.HandOver(seeded)
	c.Exec(seeded, "ALTER TABLE left_over DETACH PARTITION left_day FINALIZE", "DELETE FROM left_day", "REINDEX INDEX CONCURRENTLY left_once",
		"INSERT INTO left_day VALUES (1, 2)")
	for _, region := range c.Others(seeded) {
		c.awaitInEach("EXISTS (SELECT FROM left_day WHERE n = 2)", []string{region})
		if !query[bool](c, region, "SELECT indisvalid FROM pg_index WHERE indexrelid = 'left_once'::regclass") {
			t.Errorf("region %s has the row that was inserted after REINDEX, but not the index", region)
		}
	}
	c.Exec(seeded, "DROP TABLE left_over, left_day")
}
