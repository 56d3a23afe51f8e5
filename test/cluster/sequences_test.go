package cluster

import (
	"context"
	"fmt"
	"testing"
	"time"

	"quorate/deploy/sandbox"
)

// TestSequences tests sequences and their users on a cluster of three regions.
func TestSequences(t *testing.T) {
	c := Start(t, Options{Regions: 3})
	c.ForbidStops()
	c.scenario(t, "locked_as_soon_as_made", lockedAsSoonAsMade)
	c.scenario(t, "drawn_where_it_does_not_lead", drawnElsewhere)
	c.scenario(t, "small_and_set_back", smallAndSetBack)
}

// drawnElsewhere checks that no client gets a value from a region that does not lead,
// whether it never led or has just handed over. This includes sessions that may write
// there because they use temporary tables.
func drawnElsewhere(t *testing.T, c *Cluster) {
	leader := c.Leader()
	c.Exec(leader, "CREATE SEQUENCE drawn", "SELECT nextval('drawn')")
	c.AwaitEqual()
	follower := c.other(leader)
	stays, staysWriting := c.Connect(leader), c.Connect(leader)
	must(t, stays, "SELECT 1")
	must(t, staysWriting, "SET default_transaction_read_only = off", "SELECT nextval('drawn')")
	refused := func(region string) {
		t.Helper()
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		for i := range 40 { // more than PostgreSQL logs at a time
			conn := staysWriting
			if region == follower || i > 0 {
				conn = c.Connect(region)
				must(t, conn, "SET default_transaction_read_only = off")
			}
			if i == 0 {
				must(t, conn, "CREATE TEMP TABLE found (id serial, n int)", "INSERT INTO found (n) VALUES (1), (2)", "DROP TABLE found")
			}
			var value int64
			if err := conn.QueryRow(ctx, "SELECT nextval('drawn')").Scan(&value); err == nil {
				t.Fatalf("%s, which does not lead, handed out %d at try %d", region, value, i)
			}
			conn.Close(ctx)
		}
	}
	if _, err := c.Connect(follower).Exec(context.Background(), "SELECT nextval('drawn')"); !Refused(err) {
		t.Errorf("nextval on a follower: %v, want 25006", err)
	}
	refused(follower)
	c.handOver(follower)
	c.Eventually(20*time.Second, leader+" to follow", func(context.Context) error {
		if r := c.Region(leader); r.State != "following" {
			return fmt.Errorf("it is %s", r.State)
		}
		return nil
	})
	if _, err := stays.Exec(context.Background(), "SELECT nextval('drawn')"); !Refused(err) {
		t.Errorf("nextval in a session that stayed at the old leader: %v, want 25006", err)
	}
	refused(leader)
	c.Exec(follower, "SELECT nextval('drawn')")
}

// smallAndSetBack checks that marks far ahead leave room in sequences with a small
// range, and that they follow a sequence that a client has set to a lower value.
func smallAndSetBack(t *testing.T, c *Cluster) {
	leader := c.Leader()
	c.Exec(leader, "CREATE TABLE tag (id smallserial PRIMARY KEY)", "SELECT setval('tag_id_seq', 31900)", "INSERT INTO tag DEFAULT VALUES",
		"CREATE TABLE desk (id int PRIMARY KEY GENERATED ALWAYS AS IDENTITY (MAXVALUE 500))", "INSERT INTO desk DEFAULT VALUES",
		"CREATE TABLE down (id int PRIMARY KEY GENERATED ALWAYS AS IDENTITY (INCREMENT -1 MAXVALUE -1 MINVALUE -800))", "INSERT INTO down DEFAULT VALUES",
		"CREATE SEQUENCE by_setval", "SELECT setval('by_setval', 500000)", "SELECT nextval('by_setval')",
		"CREATE SEQUENCE by_restart", "SELECT setval('by_restart', 500000)", "SELECT nextval('by_restart')")
	time.Sleep(300 * time.Millisecond) // marks are logged far ahead, before they are needed
	c.Exec(leader, "SELECT setval('by_setval', 1, false)", "SELECT nextval('by_setval')", "ALTER SEQUENCE by_restart RESTART", "SELECT nextval('by_restart')")
	c.AwaitEqual()
	c.KillNow(leader, sandbox.Both)
	next := c.Leader(c.without(leader)...)
	for _, table := range []string{"tag", "desk", "down"} {
		c.Exec(next, "INSERT INTO "+table+" DEFAULT VALUES")
	}
	for _, sequence := range []string{"by_setval", "by_restart"} {
		if n := query[int64](c, next, "SELECT nextval('"+sequence+"')"); n < 2 || n > 3000 {
			t.Errorf("%s was set back to 1, and continues with %d after a failover", sequence, n)
		}
	}
	c.StartAgain(leader)
	c.AwaitEqual()
}

// lockedAsSoonAsMade checks that the leader loses no session because a sequence is
// locked when the sidecar first sees it, or because a client cancels queries of the
// sidecar.
func lockedAsSoonAsMade(t *testing.T, c *Cluster) {
	leader := c.Leader()
	before, client, other := c.replica(leader), c.Connect(leader), c.Connect(leader)
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	for i := range 10 {
		must(t, client, fmt.Sprintf("CREATE TABLE made%d (id int PRIMARY KEY GENERATED ALWAYS AS IDENTITY)", i),
			"BEGIN", fmt.Sprintf("ALTER TABLE made%d ALTER id DROP IDENTITY", i), "SELECT pg_sleep(0.15)", "COMMIT")
		if _, err := other.Exec(ctx, `SELECT pg_cancel_backend(pid) FROM pg_stat_activity, generate_series(1, 1000)
			WHERE application_name ~ '(sequences|watchdog|status|position)$'`); err != nil {
			t.Fatal(err)
		}
	}
	if now := c.replica(leader); !now.Writable || now.BallotCounter != before.BallotCounter || now.Incarnation != before.Incarnation {
		t.Fatalf("%v, and was %v", now, before)
	}
	if n := c.logged(leader, "this region neither leads nor applies"); n > 0 {
		t.Errorf("%d sessions with the database ended", n)
	}
	must(t, client, "SELECT 1") // the sessions are the same
	c.AwaitEqual()
}
