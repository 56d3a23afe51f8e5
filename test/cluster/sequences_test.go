package cluster

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox"
)

// TestSequences tests sequences and their users on a cluster of three regions.
func TestSequences(t *testing.T) {
	c := Start(t, Options{Regions: 3})
	c.scenario(t, "locked_as_soon_as_made", lockedAsSoonAsMade)
	c.scenario(t, "drawn_where_it_does_not_lead", drawnElsewhere)
	c.scenario(t, "rolled_back_where_it_does_not_lead", rolledBackElsewhere)
	c.scenario(t, "transfer_skips_few", transferSkipsFew)
	c.scenario(t, "transfer_fails_half_way", transferFailsHalfWay)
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
	c.HandOver(follower)
	c.Eventually(30*time.Second, leader+" to follow", func(context.Context) error {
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

// rolledBackElsewhere checks that the values which a rolled-back nextval has fetched on a
// follower are not handed out there without the sidecar.
func rolledBackElsewhere(t *testing.T, c *Cluster) {
	leader := c.Leader()
	c.Exec(leader, "CREATE SEQUENCE fetched", "SELECT nextval('fetched')")
	c.AwaitEqual()
	follower := c.other(leader)
	c.Eventually(time.Minute, "a nextval that is rolled back before its session is ended", func(ctx context.Context) error {
		_, err := c.Connect(follower).Exec(ctx, "BEGIN READ WRITE; SELECT nextval('fetched'); ROLLBACK")
		return err
	})
	c.Eventually(30*time.Second, "the fetched values to be used up", func(context.Context) error {
		if left := query[int64](c, follower, "SELECT log_cnt FROM fetched"); left > 0 {
			return fmt.Errorf("%d are left", left)
		}
		return nil
	})
	conn := c.Connect(follower)
	must(t, conn, "SET default_transaction_read_only = off")
	if _, err := conn.Exec(t.Context(), "SELECT nextval('fetched')"); err == nil {
		t.Errorf("%s, which does not lead, handed out a value", follower)
	}
}

// transferSkipsFew checks that a planned transfer skips no more values than PostgreSQL does after
// a crash, and repeats none while clients draw in all regions.
func transferSkipsFew(t *testing.T, c *Cluster) {
	leader := c.Leader()
	steps := map[string]int64{"up": 1, "wide": -10, "brief": 1}
	c.Exec(leader, "CREATE SEQUENCE up", "CREATE SEQUENCE wide INCREMENT -10", "CREATE UNLOGGED SEQUENCE brief", "CREATE SEQUENCE busy")
	var mu sync.Mutex
	drawnIn := map[int64]string{}
	ctx, stop := context.WithCancel(t.Context())
	var clients sync.WaitGroup
	defer clients.Wait()
	defer stop()
	for i := range 3 * len(c.Names) {
		region := c.Names[i%len(c.Names)]
		dsn := c.DSN(region)
		clients.Go(func() {
			for ; ctx.Err() == nil; time.Sleep(10 * time.Millisecond) {
				conn, err := pgx.Connect(ctx, dsn)
				if err != nil {
					continue
				}
				for !conn.IsClosed() && ctx.Err() == nil {
					var value int64
					if conn.QueryRow(ctx, "SELECT nextval('busy')").Scan(&value) != nil {
						time.Sleep(10 * time.Millisecond)
						continue
					}
					mu.Lock()
					if first, twice := drawnIn[value]; twice {
						t.Errorf("%d was handed out by %s and by %s", value, first, region)
					}
					drawnIn[value] = region
					mu.Unlock()
				}
				conn.Close(context.Background())
			}
		})
	}
	last := map[string]int64{}
	for round := range 5 {
		for name, step := range steps {
			next := query[int64](c, leader, "SELECT nextval($1)", name)
			if skipped := (next-last[name])/step - 1; round > 0 && (skipped < 0 || skipped > 32) {
				t.Errorf("transfer %d: %s continues with %d after %d", round, name, next, last[name])
			}
			last[name] = next
		}
		if round < 4 {
			leader = c.other(leader) // back to the former leader, sooner or later
			c.HandOver(leader)
		}
	}
	stop()
	clients.Wait()
	if len(drawnIn) == 0 {
		t.Error("the clients drew no values")
	}
}

// transferFailsHalfWay checks that the marks have their margin again when the old leader continues
// after its successor has fallen silent.
func transferFailsHalfWay(t *testing.T, c *Cluster) {
	leader := c.Leader()
	successor := c.other(leader)
	third := c.other(leader, successor)
	c.Exec(leader, "CREATE TABLE ticket (id bigserial PRIMARY KEY)", "INSERT INTO ticket DEFAULT VALUES")
	// An open transaction holds the transfer up until the successor is paused.
	writer, observer := c.Connect(leader), c.Connect(leader)
	must(t, writer, "BEGIN", "INSERT INTO ticket DEFAULT VALUES")
	failed := make(chan string, 1)
	go func() {
		out, _ := c.Paxosctl("leader", "transfer", "--to", successor, "--force")
		failed <- out
	}()
	for begun, waits := time.Now(), false; !waits; time.Sleep(2 * time.Millisecond) {
		if err := observer.QueryRow(t.Context(), "SELECT EXISTS (SELECT FROM pg_locks WHERE NOT granted)").Scan(&waits); err != nil || time.Since(begun) > time.Minute {
			t.Fatalf("the transfer does not wait for the open transaction: %v", err)
		}
	}
	c.Do("pause "+successor, func(ctx context.Context) error { return c.Pause(ctx, successor, sandbox.Sidecar) })
	_, _ = writer.Exec(t.Context(), "ROLLBACK") // the transfer may have ended the session by now
	t.Log(<-failed)                             // given up, or the leader has stepped down and is elected again
	next := c.Leader(leader, third)
	id := query[int64](c, next, "INSERT INTO ticket DEFAULT VALUES RETURNING id")
	if id <= 2 {
		t.Errorf("%s hands out %d again", next, id)
	}
	follower := c.other(next, successor)
	c.Eventually(30*time.Second, "a mark with a margin in "+follower, func(context.Context) error {
		if mark := query[int64](c, follower, "SELECT last_value FROM ticket_id_seq"); mark < id+1000 {
			return fmt.Errorf("it is %d, and %s has handed out %d", mark, next, id)
		}
		return nil
	})
	c.Do("resume "+successor, func(ctx context.Context) error { return c.Resume(ctx, successor, sandbox.Sidecar) })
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
	// The marks that are to be taken back are in the log.
	c.awaitAnswer(t, c.other(leader), "SELECT least(a.last_value, b.last_value) > 500001 FROM by_setval a, by_restart b", "t")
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
