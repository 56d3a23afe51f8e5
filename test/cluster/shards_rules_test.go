package cluster

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/sidecar/status/admin"
)

// busyShards is a cluster in which r1 leads main and r2 leads eu, while clients write in both.
type busyShards struct {
	*Cluster
	writers []*Appender
}

func startBusyShards(t *testing.T) busyShards {
	postgrestest.SkipIfShort(t)
	c, _ := startWithShard(t)
	appenderIn(c, "r1", "public")
	c.Exec("r1", "CREATE TABLE shared (id int PRIMARY KEY)")
	c.ctl("shard", "fold", "eu")
	appenderIn(c, "r1", "eu")
	c.ctl("shard", "unfold", "eu")
	return busyShards{c, []*Appender{startIn(c, 2, "public"), startIn(c, 2, "eu")}}
}

// play runs a scenario, after which the clients of both shards must go on.
func (b busyShards) play(t *testing.T, name string, f func(t *testing.T, c *Cluster)) {
	b.scenario(t, name, func(t *testing.T, c *Cluster) {
		f(t, c)
		for _, w := range b.writers {
			w.AwaitProgress(t, 20, time.Minute)
		}
	})
}

// TestRulesOfShards breaks rules of shards on purpose while clients write in two of them. The leader of eu must not lose its commits.
func TestRulesOfShards(t *testing.T) {
	b := startBusyShards(t)
	// No region follows both logs, so the image is of one that leads a shard.
	b.play(t, "image_of_partial_leader", func(_ *testing.T, c *Cluster) {
		c.Do("wipe r3", func(ctx context.Context) error { return c.Wipe(ctx, "r3") })
		c.StartAgain("r3")
		follows(c, "r3")
		c.awaitVotes()
	})
	b.play(t, "divergent_beside_busy_shard", divergentBesideBusyShard)
	b.play(t, "seeded_beside_busy_shard", seededBesideBusyShard)
	b.check(t)
}

// TestRulesOfMain replaces a member of main's group and the database of main's leader, while clients write in main and in another shard.
func TestRulesOfMain(t *testing.T) {
	b := startBusyShards(t)
	// A region's lost replica counts in main's group until the other one counts the new one.
	b.play(t, "replaced_in_main_only", func(t *testing.T, c *Cluster) {
		c.Do("wipe r3", func(ctx context.Context) error { return c.Wipe(ctx, "r3") })
		begun := time.Now()
		c.StartAgain("r3")
		changed := func(words ...string) (l logged) {
			c.Eventually(time.Minute, fmt.Sprintf("a log says %q", words), func(context.Context) (err error) {
				for _, region := range []string{"r1", "r2"} {
					if l, err = c.loggedSince(region, begun, words...); err == nil {
						return nil
					}
				}
				return err
			})
			return l
		}
		main := changed("replica caught up and votes now", `"peer_region":"r3"`)
		eu := changed("the group's members follow those of main", fmt.Sprintf("r3 (replica %d, voter)", main.Replica))
		if !eu.Time.Before(main.Time) {
			t.Errorf("main's group forgot the lost disk %v before that of eu did", eu.Time.Sub(main.Time))
		}
		follows(c, "r3")
	})
	b.play(t, "seeded_leader_of_main", seededLeaderOfMain)
	// A client gets past the fence. The region that has the commit must not keep it, and the
	// shards that it leads lose nothing that was acknowledged.
	b.AllowCopy("r1")
	b.play(t, "forged_second_shard", func(t *testing.T, c *Cluster) {
		c.ctl("leader", "transfer", "--shard", "eu", "--to", "r1")
		conn := c.Connect("r1")
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		for _, sql := range []string{"BEGIN", "INSERT INTO eu.orders VALUES (1000)", "SET LOCAL backtrace_functions = quorate_passed", "INSERT INTO shared VALUES (1000)"} {
			if _, err := conn.Exec(ctx, sql); err != nil {
				t.Fatalf("%s: %v", sql, err)
			}
		}
		if tag, err := conn.Exec(ctx, "COMMIT"); err == nil {
			t.Errorf("%s returned for a transaction that no log can hold", tag)
		}
	})
	b.check(t)
}

// check stops the clients. Every region must then hold every acknowledged commit of both shards once, and nothing else.
func (b busyShards) check(t *testing.T) {
	c := b.Cluster
	for _, w := range b.writers {
		w.Stop()
	}
	if t.Failed() {
		return // the regions may never become equal
	}
	c.AwaitEqual()
	for _, region := range c.Names {
		if n := query[int](c, region, "SELECT (SELECT count(*) FROM eu.orders WHERE id = 1000)::int + (SELECT count(*) FROM shared)::int"); n != 0 {
			t.Errorf("%s holds %d rows of a transaction that no log can hold", region, n)
		}
	}
	for _, w := range b.writers {
		w.Check(t)
	}
	if out, err := c.Paxosctl("verify"); err != nil || !strings.Contains(out, "eu.appended") {
		t.Errorf("%v: %s", err, out)
	}
}

// logged is a line of a sidecar's log.
type logged struct {
	Time    time.Time
	Replica int
}

// loggedSince returns the first line with all words that a region's sidecar has written since.
func (c *Cluster) loggedSince(region string, since time.Time, words ...string) (l logged, err error) {
	text, err := os.ReadFile(filepath.Join(c.Dir, region, "log", "quorate.log"))
	if err != nil {
		return l, err
	}
	for line := range strings.Lines(string(text)) {
		if holds(line, words) && json.Unmarshal([]byte(line), &l) == nil && !l.Time.Before(since) {
			return l, nil
		}
	}
	return l, fmt.Errorf("no line of %s does", region)
}

// divergentBesideBusyShard makes a commit in main, past the fence, in the region that leads
// eu. Commits of eu that PostgreSQL makes behind it cannot be confirmed, but none may be
// discarded with it.
func divergentBesideBusyShard(t *testing.T, c *Cluster) {
	const first = 10_000
	c.AllowCopy("r2") // Replay of main may write after the forged commit, which rules out a repair of rows.
	before := c.replica("r2").Discarded
	busy, forged := c.Connect("r2"), c.Connect("r2")
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	// It does not wait, and so commits until its session is ended.
	must(t, busy, "SET synchronous_commit = local")
	made, begun := 0, make(chan struct{})
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		for ; ; made++ {
			if _, err := busy.Exec(ctx, "INSERT INTO eu.orders VALUES ($1)", first+made); err != nil {
				return
			}
			if made == 10 {
				close(begun)
			}
		}
	}()
	select {
	case <-begun:
	case <-ended:
		t.Fatal("r2 takes no orders")
	}
	// The fence lets sessions pass that replay, and capture knows replay by the name.
	must(t, forged, asOperator, "SET synchronous_commit = local", "SELECT set_config('quorate.sidecar', 'on', false), pg_replication_origin_create('elsewhere')",
		"SELECT set_config('quorate.sidecar', 'on', false), pg_replication_origin_session_setup('elsewhere')", "INSERT INTO shared VALUES (2000)")
	<-ended
	c.Eventually(time.Minute, "the commit in main to be discarded", func(context.Context) error {
		if r := c.replica("r2"); r.Discarded == before {
			return fmt.Errorf("r2 is %s: %s", r.State, r.Health)
		}
		return nil
	})
	follows(c, "r2")
	if text := c.discarded("r2"); strings.Count(text, "COMMIT;") != 1 || !strings.Contains(text, "'2000'") {
		t.Errorf("not only the commit in main was discarded:\n%.2000s", text)
	}
	for _, region := range c.Names {
		c.Eventually(time.Minute, "orders in "+region, func(context.Context) error {
			if n := query[int](c, region, "SELECT count(*)::int FROM eu.orders WHERE id >= $1", first); n < made {
				return fmt.Errorf("%d of %d", n, made)
			}
			return nil
		})
	}
	t.Logf("%d commits were made in eu", made)
}

// seededBesideBusyShard has replay of main stop in the region that leads eu. That region must
// hand eu over, to replace its database.
func seededBesideBusyShard(t *testing.T, c *Cluster) {
	c.HandOverShard("eu", "r2")
	before := c.replica("r2").Incarnation
	c.AllowStop("r2")
	c.AllowCopy("r2")
	c.byHand("r2", "INSERT INTO shared VALUES (3000)")
	c.Exec("r1", "INSERT INTO shared VALUES (3000)", "DELETE FROM shared WHERE id = 3000")
	c.Eventually(time.Minute, "another database in r2", func(context.Context) error {
		if r := c.replica("r2"); r.Incarnation == before {
			return fmt.Errorf("it is %s: %s", r.State, r.Health)
		}
		return nil
	})
	follows(c, "r2")
	if n := c.logged("r2", `"reason":"its database is about to be replaced`); n == 0 {
		t.Error("eu was not handed over before")
	}
}

// seededLeaderOfMain has replay of eu stop in the region that leads main, and permits the seeding of others.
func seededLeaderOfMain(_ *testing.T, c *Cluster) {
	c.HandOverShard("eu", "r2")
	before := c.replica("r1").Incarnation
	c.AllowStop("r1")
	c.AllowCopy("r1")
	c.byHand("r1", "INSERT INTO eu.orders VALUES (3000)")
	c.Exec("r2", "INSERT INTO eu.orders VALUES (3000)", "DELETE FROM eu.orders WHERE id = 3000")
	c.Eventually(time.Minute, "another database in r1", func(context.Context) error {
		if r := c.replica("r1"); r.Incarnation == before {
			return fmt.Errorf("it is %s: %s", r.State, r.Health)
		}
		return nil
	})
	follows(c, "r1")
	c.HandOverShard("main", "r1")
}

// follows waits until a region follows main's log.
func follows(c *Cluster, region string) {
	c.t.Helper()
	c.Eventually(time.Minute, region+" follows", func(context.Context) error {
		if r := c.Region(region); r.State != admin.StateFollowing || !r.Healthy {
			return fmt.Errorf("it is %s: %s", r.State, r.Health)
		}
		return nil
	})
}
