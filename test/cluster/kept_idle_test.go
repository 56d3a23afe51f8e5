package cluster

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox"
	"quorate/test/eventually"
)

// idleSessionsAcrossFailover kills the leader while sessions rest. A session goes on with all that it had, or it ends.
func idleSessionsAcrossFailover(t *testing.T, c *Cluster) {
	leader := c.Names[0]
	c.HandOver(leader)
	c.Exec(leader, "CREATE ROLE clerk")
	open := func(statements ...string) *pgx.Conn {
		conn, err := pgx.Connect(t.Context(), c.GatewayAt(keptGateway, "gateway", ""))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close(context.Background()) })
		must(t, conn, statements...)
		return conn
	}
	whole := open("SET work_mem = '4321kB'", "SELECT set_config('shop.tenant', 'seven', false)", "SET ROLE clerk")
	if _, err := whole.Prepare(t.Context(), "state", "SELECT concat_ws(' ', current_setting('work_mem'), current_setting('shop.tenant'), current_user)"); err != nil {
		t.Fatal(err)
	}
	inBlock, safe := open("SET quorate.keep_session = always"), open("BEGIN", "INSERT INTO sink VALUES (-1)")
	ending := map[string]*pgx.Conn{}
	for _, sql := range []string{"LISTEN jobs", "CREATE TEMPORARY TABLE scratch (n int)", "SELECT pg_advisory_lock(7)",
		"DECLARE rest CURSOR WITH HOLD FOR SELECT 1", "SET synchronous_commit = local"} {
		ending[sql] = open(sql)
	}
	terminated := open()
	ending["pg_terminate_backend"] = terminated
	c.AwaitEqual()
	// The gateway cannot follow this statement, so it reads the state of this session, and that of the others no later.
	must(t, whole, "PREPARE twice (int) AS SELECT 2 * $1")
	c.awaitCountIn(leader, 1, fmt.Sprintf("pg_stat_activity WHERE pid = %d AND query NOT LIKE 'PREPARE twice%%'", whole.PgConn().PID()))
	must(t, whole, "SELECT 1") // It waits for the end of the reading.
	must(t, inBlock, "BEGIN", "INSERT INTO sink VALUES (-1)")
	before, err := c.KeptSessions(t.Context(), keptGateway)
	if err != nil {
		t.Fatal(err)
	}
	sessions := c.metric(keptGateway, "quorate_gateway_sessions")
	c.Exec(leader, fmt.Sprintf("SELECT pg_terminate_backend(%d, 60000)", terminated.PgConn().PID()))
	// A client that read the error would close the connection itself.
	eventually.True(t, time.Minute, "the gateway ends that session", func() bool { return c.metric(keptGateway, "quorate_gateway_sessions") < sessions })
	c.KillNow(leader, sandbox.Both)
	c.Leader(c.Others(leader)...)

	var state string
	var n int
	if err := whole.QueryRow(t.Context(), "state").Scan(&state); err != nil || state != "4321kB seven clerk" {
		t.Errorf("the idle session has %q: %v", state, err)
	}
	if err := whole.QueryRow(t.Context(), "EXECUTE twice (21)").Scan(&n); err != nil || n != 42 {
		t.Errorf("the prepared statement returns %d: %v", n, err)
	}
	for i := range 2 {
		if _, err := inBlock.Exec(t.Context(), "INSERT INTO sink VALUES (-1)"); !Repeatable(err) {
			t.Errorf("statement %d of the lost block: %v", i+1, err)
		}
	}
	waiting, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if _, err := safe.WaitForNotification(waiting); sqlState(err) != "08007" || !safe.IsClosed() {
		t.Errorf("with the default of a new cluster, a session that has lost its transaction gets %v", err)
	}
	must(t, inBlock, "ROLLBACK")
	if err := inBlock.QueryRow(t.Context(), "SELECT count(*) FROM sink WHERE n = -1").Scan(&n); err != nil || n != 0 {
		t.Errorf("the lost block has left %d rows: %v", n, err)
	}
	for what, conn := range ending {
		if _, err := conn.Exec(t.Context(), "SELECT 1"); err == nil || !conn.IsClosed() {
			t.Errorf("the session goes on after %s: %v", what, err)
		}
	}
	after, err := c.KeptSessions(t.Context(), keptGateway)
	if err != nil || after["idle"]+after["failed"] != before["idle"]+before["failed"]+2 || after[NotKept] == before[NotKept] {
		t.Errorf("the metrics were %v, and are %v: %v", before, after, err)
	}
	c.StartAgain(leader)
	c.AwaitEqual()
}
