package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox"
	"quorate/test/eventually"
)

// byHand changes the database of a region without Quorate noticing it, which a user can
// do by taking on the replication origin of replay.
func (c *Cluster) byHand(region string, statements ...string) {
	c.t.Helper()
	c.Exec(region, "SELECT set_config('quorate.sidecar', 'on', false), pg_replication_origin_create('quorate_0000000000000001_by_hand') WHERE pg_replication_origin_oid('quorate_0000000000000001_by_hand') IS NULL")
	conn := c.Connect(region)
	defer conn.Close(context.Background())
	must(c.t, conn, append([]string{asOperator, "SET synchronous_commit = local", "SELECT set_config('quorate.sidecar', 'on', false), pg_replication_origin_session_setup('quorate_0000000000000001_by_hand')"}, statements...)...)
}

// readers read a table in regions continuously, like clients that reconnect when their
// session ends.
type readers struct {
	stop context.CancelFunc
	wait sync.WaitGroup

	mu      sync.Mutex
	gap     map[string]time.Duration // longest time without an answer, by region
	answers map[string]int           // by region
}

func startReaders(c *Cluster, table string, regions ...string) *readers {
	ctx, cancel := context.WithCancel(context.Background())
	r := &readers{stop: cancel, gap: map[string]time.Duration{}, answers: map[string]int{}}
	c.t.Cleanup(cancel)
	for _, region := range regions {
		dsn := c.DSN(region)
		r.wait.Go(func() {
			var conn *pgx.Conn
			last := time.Now()
			for ctx.Err() == nil {
				op, cancel := context.WithTimeout(ctx, 5*time.Second)
				var err error
				if conn == nil {
					conn, err = pgx.Connect(op, dsn)
				}
				var n int
				if err == nil {
					err = conn.QueryRow(op, "SELECT count(*) FROM "+table).Scan(&n)
				}
				if err != nil {
					if conn != nil {
						conn.Close(context.Background())
						conn = nil
					}
				} else {
					r.mu.Lock()
					r.gap[region] = max(r.gap[region], time.Since(last))
					r.answers[region]++
					r.mu.Unlock()
					last = time.Now()
				}
				cancel()
				sleep(ctx, 20*time.Millisecond)
			}
			if conn != nil {
				conn.Close(context.Background())
			}
		})
	}
	return r
}

// awaitAnswers waits until the readers of each region have got further answers.
func (r *readers) awaitAnswers(t *testing.T, regions ...string) {
	t.Helper()
	count := func(region string) int {
		r.mu.Lock()
		defer r.mu.Unlock()
		return r.answers[region]
	}
	for _, region := range regions {
		before := count(region)
		eventually.NoError(t, 30*time.Second, "10 more reads in "+region, func(context.Context) error {
			if n := count(region) - before; n < 10 {
				return fmt.Errorf("%d were answered", n)
			}
			return nil
		})
	}
}

// end stops the readers, and reports how long they were left without an answer.
func (r *readers) end(t *testing.T, within time.Duration) {
	t.Helper()
	r.stop()
	r.wait.Wait()
	for region, gap := range r.gap {
		measured(t, "the longest wait of readers in "+region, gap, within)
	}
}

// TestHeal lets the leader run a statement that no follower can repeat. The followers
// load its image one after the other, can be read all the while, and report the
// statement. None of their output contains data that it must not.
func TestHeal(t *testing.T) {
	c, search := startWithSecrets(t)
	c.scenario(t, "every_follower_stops", everyFollowerStops)
	c.scenario(t, "one_region_down", stopsWithOneDown)
	c.scenario(t, "failover_would_wait", failoverWouldWait)
	c.scenario(t, "one_is_seeded_at_once", oneIsSeededAtOnce) // last, because the next seeding would have to wait
	search(t)
}

// TestFailoverWhileHealing loses the leader before both stopped followers have its image.
func TestFailoverWhileHealing(t *testing.T) {
	c, search := startWithSecrets(t)
	c.scenario(t, "failover_between", failoverBetween)
	search(t)
}

// TestLeaderCannotSend has the leader commit a row that can reach no other region.
func TestLeaderCannotSend(t *testing.T) {
	c, search := startWithSecrets(t)
	c.scenario(t, "too_large_to_send", tooLargeToSend)
	search(t)
}

// startWithSecrets starts a cluster whose servers log every statement. search fails the test if a process has revealed a secret.
func startWithSecrets(t *testing.T) (c *Cluster, search func(t *testing.T)) {
	t.Parallel() // it mostly waits
	c = Start(t, Options{Regions: 3, Postgres: map[string]string{"quorate.show_statements": "on", "log_statement": "all"}})
	return c, c.plant()
}

// healed waits until regions follow again, after the statement that stopped them.
func (c *Cluster) healed(within time.Duration, regions ...string) {
	c.t.Helper()
	c.Eventually(within, "replay to go on", func(ctx context.Context) error {
		for _, r := range c.Status(ctx).Regions {
			if slices.Contains(regions, r.Region) && (r.State != "following" || r.Applied+100 < r.Chosen) {
				return fmt.Errorf("%s is %s at slot %d of %d: %s", r.Region, r.State, r.Applied, r.Chosen, r.Health)
			}
		}
		return nil
	})
}

func everyFollowerStops(t *testing.T, c *Cluster) {
	leader := c.Leader()
	followers := c.without(leader)
	AppenderSchema(c, leader)
	c.Exec(leader, "CREATE TABLE held (id int)")
	c.AwaitEqual()
	sameBallot := c.keepsBallot(t, "main", leader)
	c.AllowStop(followers...)
	c.AllowCopy(followers...)
	for _, r := range followers {
		c.byHand(r, "CREATE TABLE invoices (made_by text)")
	}
	writers := StartAppender(c, 4)
	writers.AwaitProgress(t, 50, 30*time.Second)
	readers := startReaders(c, "appended", followers...)
	// The leader cannot send an image until this lock is released.
	holder := c.Connect(leader)
	must(t, holder, "BEGIN", "LOCK TABLE held")
	c.Exec(leader, "CREATE TABLE invoices (id int PRIMARY KEY, note text DEFAULT 'a secret')", "INSERT INTO invoices VALUES (1)")
	begun := time.Now()
	count := func(text string) int { return c.logged(followers[0], text) + c.logged(followers[1], text) }
	c.Eventually(time.Minute, "both followers to stop, and one to load an image", func(context.Context) error {
		for _, region := range followers {
			if r := c.Region(region); r.State != "stopped" && r.State != "seeding" {
				return fmt.Errorf("%s is %s", region, r.State)
			}
		}
		if count("loading an image from region") == 0 {
			return errors.New("none loads an image")
		}
		return nil
	})
	readers.awaitAnswers(t, followers...)
	writers.AwaitProgress(t, 50, time.Minute)
	if count("database seeded") > 0 {
		t.Fatal("the lock has not held up the image: the reads and writes show nothing")
	}
	must(t, holder, "ROLLBACK")
	c.healed(2*time.Minute, followers...)
	took := time.Since(begun)
	t.Logf("both followers were back after %v", took.Round(time.Millisecond))
	readers.awaitAnswers(t, followers...)
	readers.end(t, 5*time.Second)
	writers.AwaitProgress(t, 50, 30*time.Second)
	writers.Stop()
	c.AwaitEqual()
	writers.Check(t)
	sameBallot()
	measured(t, "the longest pause of writes", writers.Gap(), 5*time.Second)
	out := c.ctl("status")
	for _, r := range followers {
		_, line, _ := strings.Cut(out, "\n"+r+": replay could not apply slot ")
		line, _, _ = strings.Cut(line, "\n")
		for _, want := range []string{"of region " + leader, "CREATE TABLE invoices (id int PRIMARY KEY, note text DEFAULT '…')", `relation "invoices" already exists`, "re-seeded from region "} {
			if !strings.Contains(line, want) {
				t.Errorf("status of %s does not say %q: %s", r, want, line)
			}
		}
	}
	if strings.Contains(out, "a secret") {
		t.Errorf("status tells constants of the statement: %s", out)
	}
}

// The leader is lost when one follower has its image. That follower must lead, and the
// other must take an image from it.
func failoverBetween(t *testing.T, c *Cluster) {
	leader := c.Leader()
	followers := c.without(leader)
	AppenderSchema(c, leader)
	c.AwaitEqual()
	c.AllowStop(followers...)
	c.AllowCopy(followers...)
	for _, r := range followers {
		c.byHand(r, "CREATE TABLE receipts (made_by text)")
	}
	writers := StartAppender(c, 4)
	c.Exec(leader, "CREATE TABLE receipts (id int PRIMARY KEY)", "INSERT INTO receipts VALUES (1)")
	c.Eventually(2*time.Minute, "one follower to be back", func(ctx context.Context) error {
		for _, r := range c.Status(ctx).Regions {
			if r.Region != leader && r.State == "following" && r.Healthy && query[bool](c, r.Region, "SELECT EXISTS (SELECT FROM pg_attribute WHERE attrelid = to_regclass('receipts') AND attname = 'id')") {
				return nil
			}
		}
		return fmt.Errorf("none is")
	})
	c.KillNow(leader, sandbox.Both)
	next := c.Leader(followers...)
	c.healed(2*time.Minute, c.without(leader, next)...)
	writers.AwaitProgress(t, 50, 30*time.Second)
	c.StartAgain(leader)
	writers.Stop()
	c.AwaitEqual()
	writers.Check(t)
}

// With one region away, only the leader and the region that stopped are left.
func stopsWithOneDown(t *testing.T, c *Cluster) {
	leader := c.Leader()
	away := c.other(leader)
	stops := c.without(leader, away)[0]
	AppenderSchema(c, leader)
	c.Exec(leader, "CREATE TABLE orders (code text PRIMARY KEY, note text)")
	c.AwaitEqual()
	c.AllowStop(stops)
	c.AllowCopy(stops)
	c.byHand(stops, fmt.Sprintf("INSERT INTO orders VALUES ('%s', 'by hand')", secretKey))
	c.KillNow(away, sandbox.Both)
	writers, seeded := StartAppender(c, 4), c.logged(stops, "database seeded")
	c.Exec(leader, fmt.Sprintf("INSERT INTO orders VALUES ('%s', '%s')", secretKey, secretValue))
	c.Eventually(3*time.Minute, "the follower to be seeded", func(context.Context) error {
		if c.logged(stops, "database seeded") == seeded {
			return errors.New(c.Region(stops).Health)
		}
		return nil
	})
	c.healed(2*time.Minute, stops)
	writers.AwaitProgress(t, 50, 30*time.Second)
	c.StartAgain(away)
	writers.Stop()
	c.AwaitEqual()
	writers.Check(t)
}

// A client commits a value that PostgreSQL cannot send. No later commit would ever be
// acknowledged, so another region leads, and this one is re-seeded without the
// transaction.
func tooLargeToSend(t *testing.T, c *Cluster) {
	leader := c.Leader()
	AppenderSchema(c, leader)
	c.Exec(leader, "CREATE TABLE wide (id int PRIMARY KEY, v varbit)")
	c.AwaitEqual()
	writers := StartAppender(c, 4)
	writers.AwaitProgress(t, 50, 30*time.Second)
	c.AllowCopy(leader)
	conn := c.viaGateway(c.other(leader))
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	// Of bits each is a byte in text form.
	if _, err := conn.Exec(ctx, "INSERT INTO wide SELECT 1, v||v||v||v||v||v||v||v||v||v||v||v||v FROM (SELECT 0::bit(83886080)::varbit) x(v)"); sqlState(err) != "08007" {
		t.Errorf("the client got %v, want 08007, which neither a gateway nor a driver repeats", err)
	}
	next := c.Leader(c.without(leader)...)
	writers.AwaitProgress(t, 50, time.Minute)
	writers.Stop()
	c.AwaitEqual()
	writers.Check(t)
	if n := query[int](c, leader, "SELECT count(*) FROM wide"); n != 0 {
		t.Errorf("%s still holds the row that no other region can have", leader)
	}
	if out := c.ctl("status"); !strings.Contains(out, "wrote a row that PostgreSQL cannot send") {
		t.Errorf("status does not show what was discarded, with %s leading: %s", next, out)
	}
}
