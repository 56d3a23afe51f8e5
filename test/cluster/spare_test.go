package cluster

import (
	"context"
	"fmt"
	"testing"

	"quorate/deploy/sandbox"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/sidecar/status/health"
)

// TestOpenTransactionsLeaveASpare has two databases and a witness. After a failover, jobs keep transactions
// open on the new leader, which is the only source for the former leader's repair.
func TestOpenTransactionsLeaveASpare(t *testing.T) {
	t.Parallel() // it mostly waits
	c := Start(t, Options{Regions: 3, Witnesses: []string{"r3"}})
	c.Exec(c.Leader(), "CREATE TABLE batch (id int PRIMARY KEY)")
	c.AwaitEqual("r1", "r2")
	o := c.cutOff("INSERT INTO batch VALUES (1)")
	first, second, reader := c.Connect(o.next), c.Connect(o.next), c.Connect(o.next)
	must(t, first, "BEGIN", "INSERT INTO batch VALUES (2)")
	must(t, second, "BEGIN", "INSERT INTO batch VALUES (3)")
	must(t, reader, "BEGIN ISOLATION LEVEL REPEATABLE READ", "SELECT FROM batch")
	c.Do("heal", func(ctx context.Context) error { return c.Heal(ctx) })

	// The fix that doctor prints ends the job that it names. The leader ends the other one by itself.
	c.awaitNote(o.next, health.CopyBlocked)
	fix := c.fixInDoctor(o.next, health.CopyBlocked, "when session")
	if of := func(pid uint32) string { return fmt.Sprintf("SELECT pg_terminate_backend(%d);", pid) }; fix != of(first.PgConn().PID()) && fix != of(second.PgConn().PID()) {
		t.Fatalf("the fix names neither job: %s", fix)
	}
	c.Exec(o.next, fix)
	c.AwaitEqual("r1", "r2")
	o.ended.Wait()
	o.repaired()
	if done, _ := committed(first); done {
		t.Error("the first job has committed")
	}
	if done, _ := committed(second); done {
		t.Error("the second job has committed")
	}
	postgrestest.Exec(t, reader, "COMMIT") // it was in nobody's way

	c.KillNow(o.next, sandbox.Both)
	c.Exec(c.Leader(o.region), "INSERT INTO batch VALUES (1), (2), (3)")
}
