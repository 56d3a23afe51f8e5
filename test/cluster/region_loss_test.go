package cluster

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"quorate/deploy/sandbox"
	"quorate/test/skip"
)

// TestRulesOfFive seeds a region while others are cut off or lost, which needs a quorum beside two regions.
func TestRulesOfFive(t *testing.T) {
	skip.Unless(t, skip.Heavy)
	c := startFive(t)
	c.scenario(t, "seed_with_waiter_then_depose", seedWithWaiterThenDepose)
	c.scenario(t, "reseed_with_two_losses", reseedWithTwoLosses)
}

// TestOutagesAmongFive takes the leader away, and then a majority.
func TestOutagesAmongFive(t *testing.T) {
	skip.Unless(t, skip.Heavy)
	c := startFive(t)
	c.scenario(t, "leader_replaced", leaderReplaced)
	c.scenario(t, "three_regions_down", threeRegionsDown)
}

func startFive(t *testing.T) *Cluster {
	t.Parallel() // it mostly waits
	return Start(t, Options{})
}

// Whatever part of a leader is lost, another region takes writes while it is away.
func leaderReplaced(t *testing.T, c *Cluster) {
	AppenderSchema(c, c.Leader())
	c.AwaitEqual()
	a := StartAppender(c, 4)
	defer a.Stop()
	kill := func(part sandbox.Part) func(string) func() {
		return func(leader string) (mend func()) {
			c.KillNow(leader, part)
			return func() { c.StartAgain(leader) }
		}
	}
	stop := func(part sandbox.Part) func(string) func() {
		return func(leader string) (mend func()) {
			c.Do("pause", func(ctx context.Context) error { return c.Pause(ctx, leader, part) })
			return func() { c.Do("resume", func(ctx context.Context) error { return c.Resume(ctx, leader, part) }) }
		}
	}
	for _, loss := range []struct {
		what string
		do   func(leader string) (mend func())
	}{
		{"its PostgreSQL is killed", kill(sandbox.Postgres)},
		{"its sidecar is killed", kill(sandbox.Sidecar)},
		{"its PostgreSQL stands still", stop(sandbox.Postgres)},
		{"its sidecar stands still", stop(sandbox.Sidecar)},
		{"it is cut off", func(leader string) func() {
			c.Do("partition", func(ctx context.Context) error { return c.Partition(ctx, leader) })
			return func() { c.Do("heal", func(ctx context.Context) error { return c.Heal(ctx) }) }
		}},
	} {
		a.AwaitProgress(t, 50, time.Minute)
		leader := c.Leader()
		begun := time.Now()
		mend := loss.do(leader)
		next := c.Leader(c.without(leader)...)
		a.AwaitProgress(t, 50, time.Minute)
		t.Logf("%s led; %s: %s leads, and 50 commits later %v have passed", leader, loss.what, next, time.Since(begun).Round(time.Millisecond))
		mend()
	}
	a.Stop()
	c.AwaitEqual()
	a.Check(t)
}

// Writes wait and are not acknowledged, while reads continue. When two regions are
// back, writes continue and nothing is lost.
func threeRegionsDown(t *testing.T, c *Cluster) {
	leader := c.Leader()
	AppenderSchema(c, leader)
	c.AwaitEqual()
	down := c.without(leader)[:3]
	for _, r := range down {
		c.KillNow(r, sandbox.Both)
	}
	a := StartAppender(c, 2)
	defer a.Stop()
	before := a.Acked()
	time.Sleep(7 * time.Second) // longer than a lease and an election, and than a client waits before it tries again
	if n := a.Acked(); n != before {
		t.Errorf("%d commits were acknowledged by two regions of five", n-before)
	}
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	for _, r := range c.without(down...) {
		var n int
		if err := c.Connect(r).QueryRow(ctx, "SELECT count(*) FROM clients").Scan(&n); err != nil || n != 64 {
			t.Errorf("read in %s: %d, %v", r, n, err)
		}
	}
	c.StartAgain(down[0])
	c.StartAgain(down[1])
	a.AwaitProgress(t, 20, 30*time.Second)
	c.StartAgain(down[2])
	a.Stop()
	c.AwaitEqual()
	a.Check(t)
}

// The only region that could send an image is a leader that is cut off and has a COMMIT
// waiting. Then another region replaces it as leader. The region that is waiting to be
// re-seeded must not receive anything that was never chosen.
func seedWithWaiterThenDepose(t *testing.T, c *Cluster) {
	leader := c.Leader()
	c.Exec(leader, "CREATE TABLE imaged (id int PRIMARY KEY)", "INSERT INTO imaged SELECT generate_series(1, 1000)")
	c.AwaitEqual()
	seeded := c.other(leader)
	majority := c.without(leader, seeded)
	conn := c.Connect(leader)
	c.AllowCopy(seeded)
	c.loseSlot(seeded)
	c.Do("partition", func(ctx context.Context) error { return c.Partition(ctx, leader, seeded) })
	ended := make(chan error, 1)
	go func() {
		ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
		defer cancel()
		_, err := conn.Exec(ctx, "INSERT INTO imaged VALUES (-1)")
		ended <- err
	}()
	c.Eventually(30*time.Second, "COMMIT waits", func(ctx context.Context) error {
		if n, err := queryIn[int](ctx, c.maintenanceDSN(leader), "SELECT count(*)::int FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND query LIKE 'INSERT INTO imaged%'"); err != nil || n == 0 {
			return fmt.Errorf("%d, %w", n, err)
		}
		return nil
	})
	// Later in the WAL, and visible before: an ordinary snapshot holds it.
	c.Exec(leader, "SET synchronous_commit = local", "INSERT INTO imaged VALUES (-2)")
	const sending = "sending an image to another region"
	asked, sent := c.logged(seeded, "loading an image from region "+leader), c.logged(leader, sending)
	c.StartAgain(seeded)
	c.Eventually(30*time.Second, seeded+" asks "+leader+" for an image", func(context.Context) error {
		if c.logged(seeded, "loading an image from region "+leader) == asked {
			return errors.New(c.Region(seeded).State)
		}
		return nil
	})
	next := c.Leader(majority...)
	c.Exec(next, "INSERT INTO imaged VALUES (2000)")
	// For a while yet the image could be taken.
	until := time.Now().Add(3 * time.Second)
	for time.Now().Before(until) {
		select {
		case err := <-ended:
			t.Fatalf("COMMIT ended (%v) while the leader was cut off from a quorum", err)
		case <-time.After(50 * time.Millisecond):
		}
		// A slow machine would not have loaded the image before the partition heals.
		if c.logged(leader, sending) > sent {
			t.Fatalf("%s sends an image while it holds rows that are not chosen", leader)
		}
		if r := c.Region(seeded); r.State == "following" || r.State == "leading" {
			if n := query[int](c, seeded, "SELECT count(*)::int FROM imaged WHERE id < 0"); n != 0 {
				t.Fatalf("%s was seeded with a row that is not chosen", seeded)
			}
		}
	}
	c.Do("heal", func(ctx context.Context) error { return c.Heal(ctx) })
	var err error
	select {
	case err = <-ended:
	case <-time.After(time.Minute):
		t.Fatal("COMMIT has not ended after the leader was deposed")
	}
	if err == nil {
		t.Error("the client got success for a transaction that was not chosen")
	}
	c.AwaitEqual()
	for _, r := range c.Names {
		if n := query[int](c, r, "SELECT count(*)::int FROM imaged"); n != 1001 {
			t.Errorf("%s holds %d rows instead of 1001", r, n)
		}
		if n := query[int](c, r, "SELECT count(*)::int FROM imaged WHERE id < 0"); n != 0 {
			t.Errorf("%s holds rows that were never chosen", r)
		}
	}
	t.Logf("%s asked %s for an image while a COMMIT waited there; %s led then; COMMIT ended with: %v", seeded, leader, next, err)
}

// One region is being re-seeded and two are down, so new commits are in three logs and
// two databases. Then the two regions with these databases are lost for good. No
// acknowledged commit is lost, because the third region has kept its log, and votes.
// The lost regions come back under load, as new replicas whose votes count.
func reseedWithTwoLosses(t *testing.T, c *Cluster) {
	leader := c.Leader()
	c.Exec(leader, "CREATE TABLE burnt (id int PRIMARY KEY)", "CREATE TABLE held (id int)", "INSERT INTO burnt SELECT generate_series(1, 1000)")
	AppenderSchema(c, leader)
	c.AwaitEqual()
	seeded := c.other(leader)
	lost := []string{leader, c.other(leader, seeded)}
	down := c.without(append(lost, seeded)...)
	// The region that sends the image has to wait for this lock.
	for _, region := range c.without(seeded) {
		must(t, c.Connect(region), "BEGIN", "LOCK TABLE held")
	}
	asked := c.logged(seeded, "loading an image from region")
	c.AllowCopy(seeded)
	c.loseSlot(seeded)
	c.StartAgain(seeded)
	c.Eventually(time.Minute, seeded+" asks for an image", func(context.Context) error {
		if c.logged(seeded, "loading an image from region") == asked {
			return errors.New(c.Region(seeded).State)
		}
		return nil
	})
	for _, region := range down {
		c.KillNow(region, sandbox.Both)
	}
	c.Exec(c.Leader(lost...), "INSERT INTO burnt SELECT generate_series(1001, 2000)")
	if st := c.Region(seeded); st.State != "seeding" {
		t.Fatalf("%s is %s: it is not being seeded, and this shows nothing", seeded, st.State)
	}
	before := map[string]uint32{}
	for _, region := range lost {
		before[region] = c.replica(region).ReplicaId
	}
	for _, region := range lost {
		c.AllowCopy(region)
		if out, err := c.Paxosctl("dev", "wipe", region); err != nil {
			t.Fatalf("paxosctl dev wipe: %v: %s", err, out)
		}
		if st := c.Region(region); st.State != "wiped" {
			t.Fatalf("after the wipe %s is %s", region, st.State)
		}
	}
	for _, region := range down {
		c.StartAgain(region)
	}
	next := c.Leader(append(down, seeded)...) // which may have got its image by now
	if n := query[int](c, next, "SELECT count(*)::int FROM burnt"); n != 2000 {
		t.Fatalf("%s leads and holds %d of 2000 acknowledged rows", next, n)
	}

	// This runs under load, because an image must fit exactly to the log that follows
	// it.
	a := StartAppender(c, 4)
	defer a.Stop()
	a.AwaitProgress(t, 50, time.Minute)
	for _, region := range lost {
		c.StartAgain(region)
	}
	c.Eventually(2*time.Minute, "the lost regions follow", func(context.Context) error {
		for _, region := range lost {
			if st := c.Region(region); st.State != "following" && st.State != "leading" {
				return fmt.Errorf("%s is %s: %s", region, st.State, st.Health)
			}
		}
		return nil
	})
	a.AwaitProgress(t, 50, time.Minute)
	c.awaitVotes()
	for _, region := range lost {
		if now := c.replica(region).ReplicaId; now == before[region] {
			t.Errorf("%s came back as replica %d, whose memory is lost", region, now)
		}
	}
	for _, region := range down {
		c.KillNow(region, sandbox.Both)
	}
	a.AwaitProgress(t, 50, time.Minute)
	for _, region := range down {
		c.StartAgain(region)
	}
	a.Stop()
	c.AwaitEqual()
	a.Check(t)
}
