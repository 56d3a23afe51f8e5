package drivers

import (
	"context"
	"testing"
	"time"

	"quorate/deploy/sandbox"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/test/cluster"
)

// stateReadWithin is longer than the gateway takes to read the state of a session that never rests.
// JDBC runs SET when it connects, and its session is kept only after that read.
const stateReadWithin = 7 * time.Second

// TestOneRule takes four drivers through killed leaders, each on one connection and with the one rule to repeat
// a transaction on 40001. Their table has no key, and has one row for each success.
func TestOneRule(t *testing.T) {
	postgrestest.SkipIfShort(t)
	programsOf(t) // installs those for Node.js
	programs := []*program{
		{name: "pgx", run: inGo(keepWithPgx, nil)},
		{name: "psycopg", run: command("", python(t), "kept.py")},
		{name: "jdbc", run: command("", "java", "-cp", jdbc, "Kept.java"), jdbc: true},
		{name: "node-postgres", run: command("../node", "node", "kept.mjs")},
	}
	// Rows without a key cannot be undone one by one, so a killed leader may need a new copy.
	c := cluster.Start(t, cluster.Options{Regions: 4, Gateways: []string{"r4"}, AllowCopies: true})
	c.Exec(c.Leader(), "CREATE TABLE unkeyed (driver text, id int)", "CREATE TABLE stop (id int PRIMARY KEY)",
		"CREATE ROLE client LOGIN PASSWORD 'secret'", "GRANT SELECT, INSERT ON unkeyed, stop TO client", "ALTER ROLE client SET quorate.keep_session = always")
	c.AwaitEqual()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	goOn, running := drive(ctx, t, programs, c.Region("r4").Addresses["gateway"], "")
	defer running.Wait()
	defer cancel()
	goOn("at first")
	for _, part := range []sandbox.Part{sandbox.Both, sandbox.Postgres, sandbox.Both} {
		c.HandOver(c.Names[0]) // It is the preferred leader, so that no planned transfer follows.
		time.Sleep(stateReadWithin)
		c.KillNow(c.Names[0], part)
		c.Leader(c.Others(c.Names[0])...)
		goOn("after the leader was killed")
		c.StartAgain(c.Names[0])
	}
	c.HandOver(c.Names[0])
	c.Exec(c.Names[0], "INSERT INTO stop VALUES (1)")
	running.Wait()
	c.AwaitEqual()
	conn := c.Connect(c.Names[1])
	for _, p := range programs {
		var rows, distinct int
		if err := conn.QueryRow(ctx, "SELECT count(*), count(DISTINCT id) FROM unkeyed WHERE driver = $1", p.name).Scan(&rows, &distinct); err != nil {
			t.Fatal(err)
		}
		if p.ended != nil || rows != p.rows || distinct != p.rows {
			t.Errorf("%s had %d successes, and has %d rows, %d of them distinct: %v", p.name, p.rows, rows, distinct, p.ended)
		}
		t.Logf("%s: %d rows, %d tries", p.name, p.rows, p.tries)
	}
	kept, err := c.KeptSessions(ctx, "r4")
	if err != nil || kept["failed"] == 0 {
		t.Errorf("no transaction was lost with a leader: %v", err)
	}
	t.Logf("sessions kept, by their requests: %v", kept)
}
