package cluster

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/sidecar/status/admin"
	"quorate/test/eventually"
)

// TestRewind cuts off a leader with commits that wait, lets another region lead and
// write to the same rows, and reconnects the first one, in several ways.
func TestRewind(t *testing.T) {
	c := startForRepairs(t)
	c.scenario(t, "repair_meets_later_insert", repairMeetsLaterInsert)
	c.scenario(t, "undone_and_handed_over_again", undoneAndHandedOverAgain)
	c.scenario(t, "what rows cannot say", notByRows)
}

// TestRewindIsInterrupted kills a former leader while it undoes its lost commits.
func TestRewindIsInterrupted(t *testing.T) {
	c := startForRepairs(t)
	c.scenario(t, "killed_while_repaired", killedWhileRepaired)
}

// TestRewindInShards has a region lose commits of some shards while it replays others, and while shards are folded and unfolded.
func TestRewindInShards(t *testing.T) {
	c := startForRepairs(t)
	c.scenario(t, "repair_among_replays", repairAmongReplays)
	c.scenario(t, "redelivered_from_before_unfold", redeliveredFromBeforeUnfold)
	c.scenario(t, "folded_before_the_repair", foldedBeforeTheRepair)
}

// startForRepairs starts a cluster whose sidecars' role is no superuser.
func startForRepairs(t *testing.T) *Cluster {
	t.Parallel() // it mostly waits
	return Start(t, Options{Regions: 3, OrdinaryRole: true})
}

// cutOff describes a leader that was cut off while clients wait in COMMIT there.
type cutOff struct {
	*Cluster
	region      string
	incarnation uint64
	next        string // the region that leads meanwhile
	told        atomic.Int32
	watched     atomic.Int32 // how often watch has connected or asked
	ended       sync.WaitGroup
}

// cutOff cuts the leader off and runs each of the statements in a client of it. They
// then wait, in this order. It returns when another region leads.
func (c *Cluster) cutOff(statements ...string) *cutOff {
	c.t.Helper()
	o := &cutOff{Cluster: c, region: c.Leader()}
	conns := make([]*pgx.Conn, len(statements))
	for i := range conns {
		conns[i] = c.Connect(o.region)
	}
	o.incarnation = c.replica(o.region).Incarnation
	c.Do("partition", func(ctx context.Context) error { return c.Partition(ctx, o.region) })
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Minute)
	c.t.Cleanup(cancel)
	for i, sql := range statements {
		o.ended.Go(func() {
			if _, err := conns[i].Exec(ctx, sql); err == nil {
				o.told.Add(1)
			}
		})
		c.Eventually(30*time.Second, fmt.Sprintf("%d waiters", i+1), func(ctx context.Context) error {
			n, err := queryIn[int](ctx, c.maintenanceDSN(o.region), "SELECT count(*)::int FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND application_name NOT LIKE 'quorate%'")
			if err != nil || n <= i {
				return fmt.Errorf("%d wait, %w", n, err)
			}
			return nil
		})
	}
	o.next = c.Leader(c.without(o.region)...)
	return o
}

// recovered waits until the region follows, all regions hold the same, and every
// waiting client has got an answer. None of them may have got success.
func (o *cutOff) recovered() {
	o.t.Helper()
	o.AwaitEqual()
	o.ended.Wait()
	if n := o.told.Load(); n != 0 {
		o.t.Errorf("%d clients got success for a transaction that was not chosen", n)
	}
}

// repaired fails the test if the region was re-seeded.
func (o *cutOff) repaired() {
	o.t.Helper()
	if now := o.replica(o.region).Incarnation; now != o.incarnation {
		o.t.Errorf("%s was re-seeded: its incarnation was %x and is %x", o.region, o.incarnation, now)
	}
	if sandboxed := query[int](o.Cluster, o.region, "SELECT count(*)::int FROM pg_database WHERE datname LIKE '%quorate%'"); sandboxed != 0 {
		o.t.Errorf("%d databases of a seeding are left", sandboxed)
	}
}

// discarded returns the content of the file in which a region saved the transactions
// that it discarded last.
func (c *Cluster) discarded(region string) string {
	c.t.Helper()
	name := c.replica(region).Discarded
	if name == "" {
		c.t.Fatalf("%s names no file of the transactions that it discarded", region)
	}
	b, err := os.ReadFile(name)
	if err != nil {
		c.t.Fatal(err)
	}
	return string(b)
}

func repairMeetsLaterInsert(t *testing.T, c *Cluster) {
	leader := c.Leader()
	c.Exec(leader, "CREATE TABLE met (id int PRIMARY KEY, email text UNIQUE, n int, note text)", "CREATE TABLE met_part (id int, at int, PRIMARY KEY (id, at)) PARTITION BY RANGE (at)",
		"CREATE TABLE met_part_1 PARTITION OF met_part FOR VALUES FROM (0) TO (10)", "CREATE TABLE met_part_2 PARTITION OF met_part FOR VALUES FROM (10) TO (20)",
		"CREATE TABLE met_gen (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, a int, double int GENERATED ALWAYS AS (a * 2) STORED)",
		"INSERT INTO met SELECT i, 'e' || i, i, repeat('x', 9000) FROM generate_series(1, 20) i", "INSERT INTO met_part SELECT i, i FROM generate_series(0, 19) i", "INSERT INTO met_gen (a) SELECT generate_series(1, 5)")
	c.AwaitEqual()
	o := c.cutOff(
		"INSERT INTO met VALUES (100, 'first', 0, 'waited')", "UPDATE met SET n = -1 WHERE id = 1", "DELETE FROM met WHERE id = 2", "UPDATE met SET id = 200 WHERE id = 3",
		"BEGIN; INSERT INTO met VALUES (101, 'second', 0, 'waited'); UPDATE met SET email = 'third' WHERE id = 4; COMMIT",
		"UPDATE met_part SET at = 15 WHERE id = 3", "INSERT INTO met_gen (a) VALUES (77)", "UPDATE met_gen SET a = 78 WHERE id = 1")
	c.Exec(o.next, "INSERT INTO met VALUES (100, 'third', 1, 'chosen')", "UPDATE met SET n = 2 WHERE id = 100", "INSERT INTO met VALUES (102, 'second', 1, 'chosen'), (200, 'first', 1, 'chosen')",
		"UPDATE met SET n = 5 WHERE id = 1", "UPDATE met SET id = 300 WHERE id = 2", "DELETE FROM met WHERE id = 4", "UPDATE met_part SET at = 5 WHERE id = 15", "UPDATE met_gen SET a = 9 WHERE id = 1", "INSERT INTO met_gen (a) VALUES (66)")
	c.Do("heal", func(ctx context.Context) error { return c.Heal(ctx) })
	o.recovered()
	o.repaired()
	text := c.discarded(o.region)
	for _, want := range []string{"'waited'", `UPDATE "public"."met" SET`, `DELETE FROM "public"."met" WHERE "id" = '2'`, `INSERT INTO "public"."met_gen"`, "another region led", "BEGIN;"} {
		if !strings.Contains(text, want) {
			t.Errorf("the file of what was discarded does not hold %q:\n%.3000s", want, text)
		}
	}
	if got := strings.Count(text, "COMMIT;"); got != 8 {
		t.Errorf("the file holds %d transactions, want 8:\n%.3000s", got, text)
	}
	if out, err := c.Paxosctl("status"); err != nil || !strings.Contains(out, c.replica(o.region).Discarded) {
		t.Errorf("paxosctl status does not name the file: %v\n%s", err, out)
	}
	if err := os.Remove(c.replica(o.region).Discarded); err != nil {
		t.Error(err)
	}
	c.Eventually(30*time.Second, "status to see that the file was moved away", func(context.Context) error {
		if name := c.replica(o.region).Discarded; name != "" {
			return errors.New(name + " is still told of")
		}
		return nil
	})
	// The repaired region works like any other: it can lead, and its commits are
	// effective.
	c.HandOver(o.region)
	c.Exec(o.region, "INSERT INTO met VALUES (400, 'later', 0, '')", "INSERT INTO met_gen (a) VALUES (5)")
	c.AwaitEqual()
}

// The server crashes after a repair, so that its replication slot falls back behind the
// undone commits. The server sends them again, to a follower first and then to a
// leader, and the sidecar must neither undo them a second time nor propose them.
func undoneAndHandedOverAgain(t *testing.T, c *Cluster) {
	leader := c.Leader()
	c.Exec(leader, "CREATE TABLE again (id int PRIMARY KEY, n int)", "INSERT INTO again SELECT i, 0 FROM generate_series(1, 10) i")
	c.AwaitEqual()
	o := c.cutOff("INSERT INTO again VALUES (100, 1)", "UPDATE again SET n = 1 WHERE id = 1", "DELETE FROM again WHERE id = 2")
	c.Exec(o.next, "INSERT INTO again VALUES (101, 2)")
	c.Do("heal", func(ctx context.Context) error { return c.Heal(ctx) })
	o.recovered()
	o.repaired()
	repaired := query[string](c, o.region, "SELECT lsn::text FROM quorate.repair")
	before := query[bool](c, o.region, "SELECT confirmed_flush_lsn > $1::text::pg_lsn FROM pg_replication_slots WHERE database = 'app'", repaired)
	c.Exec(o.next, "INSERT INTO again VALUES (100, 3)", "UPDATE again SET n = 3 WHERE id IN (1, 2)")
	c.AwaitEqual()
	crash := func() {
		c.KillNow(o.region, sandbox.Sidecar)
		c.KillNow(o.region, sandbox.Postgres)
		c.Do("start the server", func(ctx context.Context) error { return c.StartRegion(ctx, o.region) })
	}
	files := c.replica(o.region).Discarded
	crash()
	o.recovered()
	o.repaired()
	c.HandOver(o.region)
	c.Exec(o.region, "UPDATE again SET n = n + 1", "INSERT INTO again VALUES (200, 0)")
	c.AwaitEqual()
	crash()
	c.Leader()
	o.recovered()
	o.repaired()
	if now := c.replica(o.region).Discarded; now != files {
		t.Errorf("more was discarded: %s, it was %s", now, files)
	}
	if n := c.logged(o.region, `"msg":"database repaired: `); n == 0 || !before {
		t.Errorf("repaired %d times; the slot was past the repair before the crash: %v", n, before)
	}
	for _, e := range c.slots(c.Leader(), 0) {
		if strings.Contains(e.Detail, repaired) {
			t.Errorf("slot %d holds what was undone", e.Slot)
		}
	}
}

// The sidecar, the server or both are killed at any moment while a region is repaired.
// The repair must still succeed, if necessary by starting again.
func killedWhileRepaired(t *testing.T, c *Cluster) {
	const rows, rounds = 3000, 6
	leader := c.Leader()
	c.Exec(leader, "CREATE TABLE killed (id int PRIMARY KEY, u int UNIQUE, n int)", fmt.Sprintf("INSERT INTO killed SELECT i, i, 0 FROM generate_series(1, %d) i", rows))
	random := rand.New(rand.NewPCG(1, 2))
	for round := range rounds {
		c.AwaitEqual()
		o := c.cutOff(fmt.Sprintf("UPDATE killed SET n = n - 1, u = -id WHERE id %% 2 = %d", round%2), fmt.Sprintf("INSERT INTO killed SELECT i, i, -1 FROM generate_series(%d, %d) i", 10_000*(round+1), 10_000*(round+1)+rows))
		c.Exec(o.next, "UPDATE killed SET n = n + 1 WHERE id <= 1000", fmt.Sprintf("INSERT INTO killed VALUES (%d, %d, 1)", 10_000*(round+1), 10_000*(round+1)+1))
		before := c.replica(o.region).Discarded
		part := []sandbox.Part{sandbox.Sidecar, sandbox.Postgres, sandbox.Both}[round%3]
		c.Do("heal", func(ctx context.Context) error { return c.Heal(ctx) })
		c.Eventually(30*time.Second, "repairing", func(ctx context.Context) error {
			if s := c.Region(o.region).State; s != "repairing" && c.replica(o.region).Discarded == before {
				return errors.New(s)
			}
			return nil
		})
		wait := time.Duration(random.IntN(400)) * time.Millisecond
		time.Sleep(wait)
		state := c.Region(o.region).State
		c.KillNow(o.region, part)
		c.StartAgain(o.region)
		o.recovered()
		o.repaired()
		t.Logf("round %d: %s killed %v after it was repairing, when it was %s", round, part, wait, state)
		if t.Failed() {
			return
		}
	}
}

// The discarded transaction did not change rows only, so the region is re-seeded. The
// file of discarded transactions is written all the same.
func notByRows(t *testing.T, c *Cluster) {
	c.Exec(c.Leader(), "CREATE TABLE emptied (id int PRIMARY KEY)", "CREATE TABLE keyless (v text)", "INSERT INTO emptied VALUES (1)")
	c.AwaitEqual()
	c.AllowCopy(c.Leader())
	o := c.cutOff("BEGIN; INSERT INTO emptied VALUES (9); TRUNCATE emptied; CREATE TABLE divergent (id int PRIMARY KEY); INSERT INTO keyless VALUES ('divergent'); COMMIT")
	c.Exec(o.next, "INSERT INTO emptied VALUES (2)")
	c.Do("heal", func(ctx context.Context) error { return c.Heal(ctx) })
	o.recovered()
	if now := c.replica(o.region).Incarnation; now == o.incarnation {
		t.Error("the region has the incarnation of before")
	}
	text := c.discarded(o.region)
	for _, want := range []string{`"emptied" ("id") OVERRIDING SYSTEM VALUE VALUES ('9')`, "TRUNCATE", "CREATE TABLE divergent", "'divergent'"} {
		if !strings.Contains(text, want) {
			t.Errorf("the file of what was discarded does not hold %q:\n%.2000s", want, text)
		}
	}
}

// repairAmongReplays cuts off a region that leads two shards of three, with commits of both.
// Behind these it replays a commit of the third shard, which it had received before. That
// must not stand in the way of undoing them, and no client may read any of them.
func repairAmongReplays(t *testing.T, c *Cluster) {
	leader := c.Leader()
	third := c.without(leader)[0]
	c.Exec(leader, "CREATE ROLE watcher LOGIN", "GRANT pg_read_all_data TO watcher", "CREATE SCHEMA eu", "CREATE SCHEMA us", "CREATE TABLE shared (id int PRIMARY KEY, v text)", "CREATE TABLE eu.orders (id int PRIMARY KEY, v text)",
		"CREATE TABLE us.orders (id int PRIMARY KEY, v text)", "INSERT INTO shared SELECT n, 'old' FROM generate_series(1, 100) n", "INSERT INTO eu.orders SELECT n, 'old' FROM generate_series(1, 100) n")
	for shard, region := range map[string]string{"eu": leader, "us": third} {
		if out, err := c.Paxosctl("shard", "create", shard, "--schema", shard, "--leader", region); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}
	anywhere := func(statements ...string) { c.execAnywhere(c.without(leader), statements...) }
	c.AwaitEqual()
	slot := query[string](c, leader, "SELECT slot_name::text FROM pg_replication_slots WHERE database = 'app'")
	c.Exec(leader, "SELECT pg_copy_logical_replication_slot('"+slot+"', 'earlier')")
	reader := c.Connect(leader)
	must(t, reader, "BEGIN", "LOCK TABLE us.orders IN SHARE MODE")
	anywhere("INSERT INTO us.orders VALUES (0, 'late')")
	c.Eventually(30*time.Second, "replay of us to wait for the reader", func(ctx context.Context) error {
		n, err := queryIn[int](ctx, c.DSN(leader), "SELECT count(*)::int FROM pg_locks WHERE NOT granted AND relation = 'us.orders'::regclass")
		if err != nil || n == 0 {
			return fmt.Errorf("%d wait, %w", n, err)
		}
		return nil
	})
	o := c.cutOff("UPDATE eu.orders SET v = 'lost' WHERE id = 1", "UPDATE shared SET v = 'lost' WHERE id = 1", "DELETE FROM eu.orders WHERE id = 2",
		"INSERT INTO shared VALUES (200, 'lost')", "INSERT INTO eu.orders VALUES (200, 'lost')")
	must(t, reader, "ROLLBACK")
	c.Eventually(30*time.Second, "replay of us behind the commits that wait", func(ctx context.Context) error {
		n, err := queryIn[int](ctx, c.DSN(leader), "SELECT count(*)::int FROM us.orders")
		if err != nil || n == 0 {
			return fmt.Errorf("%d rows, %w", n, err)
		}
		return nil
	})
	anywhere("INSERT INTO us.orders SELECT n, 'new' FROM generate_series(1, 1000) n")
	anywhere("UPDATE eu.orders SET v = 'new' WHERE id IN (1, 2, 3)", "INSERT INTO eu.orders VALUES (200, 'new')")
	anywhere("UPDATE shared SET v = 'new' WHERE id IN (1, 2)")
	seen := o.watch("SELECT (SELECT count(*) FROM eu.orders WHERE v = 'lost')::int + (SELECT count(*) FROM shared WHERE v = 'lost')::int")
	c.Do("heal", func(ctx context.Context) error { return c.Heal(ctx) })
	o.recovered()
	if n := seen(); n != 0 {
		t.Errorf("clients of %s saw %d times what was not chosen", o.region, n)
	}
	o.repaired()
	if got := strings.Count(c.discarded(o.region), "COMMIT;"); got != 5 {
		t.Errorf("the file holds %d transactions, want 5", got)
	}
	// The server sends the undone commits again, as after a crash. Those of eu are then main's.
	if out, err := c.Paxosctl("shard", "fold", "eu"); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	c.AwaitEqual()
	c.KillNow(o.region, sandbox.Sidecar)
	c.Eventually(30*time.Second, "the replication slot to be free", func(ctx context.Context) error {
		_, err := queryIn[string](ctx, c.DSN(o.region), "SELECT pg_drop_replication_slot('"+slot+"')::text")
		return err
	})
	c.Exec(o.region, "SELECT pg_copy_logical_replication_slot('earlier', '"+slot+"')", "SELECT pg_drop_replication_slot('earlier')")
	c.StartAgain(o.region)
	c.AwaitEqual()
	c.Eventually(30*time.Second, "the undone commits to be confirmed again", func(ctx context.Context) error {
		past, err := queryIn[bool](ctx, c.DSN(o.region), "SELECT bool_and(s.confirmed_flush_lsn > r.lsn) FROM pg_replication_slots s, quorate.repair r WHERE s.database = 'app'")
		if err != nil || !past {
			return fmt.Errorf("the replication slot is past them: %t, %w", past, err)
		}
		return nil
	})
	o.repaired()
}

// foldedBeforeTheRepair cuts off the leader of a shard with a commit, behind which it replays one of
// main. The shard is folded meanwhile. That is why the region needs a copy: main's replay was in order.
func foldedBeforeTheRepair(t *testing.T, c *Cluster) {
	leader := c.Leader()
	region := c.other(leader)
	c.awaitPreferred(leader) // The shards of the earlier scenarios may still be on their way back.
	c.Exec(leader, "CREATE SCHEMA asia", "CREATE TABLE asia.orders (id int PRIMARY KEY)", "CREATE TABLE behind (id int PRIMARY KEY)")
	if out, err := c.Paxosctl("shard", "create", "asia", "--schema", "asia", "--leader", region); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	c.execAnywhere([]string{region}, "INSERT INTO asia.orders VALUES (1)")
	c.AwaitEqual()
	await := func(what, sql string) {
		c.Eventually(30*time.Second, what, func(ctx context.Context) error {
			if n, err := queryIn[int](ctx, c.DSN(region), sql); err != nil || n == 0 {
				return fmt.Errorf("%d rows, %w", n, err)
			}
			return nil
		})
	}
	c.awaitPreferred(leader) // A region that hands a shard back ends the sessions in it.
	reader, writer := c.Connect(region), c.Connect(region)
	must(t, reader, "BEGIN", "LOCK TABLE behind IN SHARE MODE")
	c.Exec(leader, "INSERT INTO behind VALUES (1)")
	await("replay of main to wait for the reader", "SELECT count(*)::int FROM pg_locks WHERE NOT granted AND relation = 'behind'::regclass")
	c.AllowCopy(region)
	c.Do("partition", func(ctx context.Context) error { return c.Partition(ctx, region) })
	must(t, writer, "SET synchronous_commit = local", "INSERT INTO asia.orders VALUES (2)")
	must(t, reader, "ROLLBACK")
	await("replay of main behind the commit", "SELECT count(*)::int FROM behind")
	c.KillNow(region, sandbox.Sidecar)
	c.Do("heal", func(ctx context.Context) error { return c.Heal(ctx) })
	c.Command("shard", "fold", "asia")
	c.StartAgain(region)
	c.AwaitEqual()
	if c.logged(region, "applied on top") > 0 {
		t.Errorf("%s blames the replay of main for its copy", region)
	}
}

// execAnywhere runs statements in the one of some regions that takes these writes.
func (c *Cluster) execAnywhere(regions []string, statements ...string) {
	c.t.Helper()
	c.Eventually(time.Minute, statements[0], func(ctx context.Context) (err error) {
		for _, region := range regions {
			if _, err = c.Connect(region).Exec(ctx, strings.Join(statements, "; ")); err == nil {
				return nil
			}
		}
		return err
	})
}

// watch reads a number in the region again and again, in a session of an ordinary role,
// until the returned function is called. That returns how often the number was not 0.
func (o *cutOff) watch(sql string) (stop func() int) {
	o.t.Helper()
	dsn := strings.Replace(o.DSN(o.region), "//postgres@", "//watcher@", 1)
	ctx, cancel := context.WithCancel(context.Background())
	o.t.Cleanup(cancel)
	if n, err := queryIn[int](ctx, dsn, sql); err != nil || n != 0 {
		o.t.Fatalf("%s: %d, %v", sql, n, err)
	}
	seen := make(chan int, 1)
	go func() {
		found := 0
		for ctx.Err() == nil {
			conn, err := pgx.Connect(ctx, dsn)
			for err == nil {
				var n int
				if err = conn.QueryRow(ctx, sql).Scan(&n); n != 0 {
					found++
				}
				o.watched.Add(1)
				time.Sleep(time.Millisecond)
			}
			if conn != nil {
				conn.Close(context.Background())
			}
			o.watched.Add(1)
			time.Sleep(time.Millisecond)
		}
		seen <- found
	}()
	return func() int { cancel(); return <-seen }
}

// redeliveredFromBeforeUnfold kills a leader whose server sends commits again that were made
// while a shard was folded, and starts it when that has a log of its own.
func redeliveredFromBeforeUnfold(t *testing.T, c *Cluster) {
	leader := c.Leader() // repairAmongReplays has left eu folded.
	before := c.replica(leader).Incarnation
	c.Exec(leader, "CREATE TABLE eu.copied AS SELECT * FROM shared", "BEGIN; INSERT INTO eu.orders VALUES (300, 'both'); INSERT INTO shared VALUES (300, 'both'); COMMIT")
	c.KillNow(leader, sandbox.Both)
	c.Command("shard", "unfold", "eu")
	c.StartAgain(leader)
	c.AwaitEqual()
	if now := c.replica(leader).Incarnation; now != before {
		t.Errorf("%s was re-seeded: its incarnation was %x and is %x", leader, before, now)
	}
}

// TestCommitOfShardWithoutLeader has a region lose main while the next leader of another
// shard is still missing. Clients that wait for the other shard are terminated with all
// others, and none may read what they committed: it is lost later.
func TestCommitOfShardWithoutLeader(t *testing.T) {
	postgrestest.SkipIfShort(t)
	t.Parallel() // it mostly waits
	// After two seconds the others reconnect to a silent region, which then hears nothing either. If the machine has
	// stalled the election for that long, the run has tested an ordinary partition, and another run follows.
	for range 5 {
		heard := false
		if !t.Run("run", func(t *testing.T) { heard = loseMainBeforeShard(t) }) || heard {
			return
		}
	}
	t.Error("in no run has the former leader heard of main's next leader")
}

// loseMainBeforeShard reports whether the silenced leader has heard of its successor in main.
func loseMainBeforeShard(t *testing.T) (heard bool) {
	c := Start(t, Options{Regions: 3, OrdinaryRole: true, Settings: map[string]string{"replay.heal": "false", "consensus.lease_duration": "500ms"}})
	leader := c.Leader()
	c.Exec(leader, "CREATE ROLE watcher LOGIN", "GRANT pg_read_all_data TO watcher", "CREATE SCHEMA eu", "CREATE TABLE eu.orders (id int PRIMARY KEY, v text)")
	if out, err := c.Paxosctl("shard", "create", "eu", "--schema", "eu", "--leader", leader); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	// A follower ends its writers before it applies the first entry of a new term, so those below must come later.
	c.Exec(leader, "INSERT INTO eu.orders VALUES (0, 'first')")
	c.awaitValue(c.Names, "the first row of eu", "SELECT count(*)::int FROM eu.orders", 1)
	// A region in which replay of eu has stopped does not lead it.
	others := c.without(leader)
	c.AllowStop(others...)
	for _, region := range others {
		c.byHand(region, "INSERT INTO eu.orders VALUES (1, 'by hand')")
	}
	c.Exec(leader, "INSERT INTO eu.orders VALUES (1, 'chosen')")
	for _, region := range others {
		c.stops(region)
	}
	conn := c.Connect(leader)
	o := &cutOff{Cluster: c, region: leader, incarnation: c.replica(leader).Incarnation}
	seen := o.watch("SELECT count(*)::int FROM eu.orders WHERE v = 'lost'")
	for _, region := range others { // it still hears them
		c.Do("silence", func(ctx context.Context) error { return c.Silence(ctx, leader, region) })
	}
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	o.ended.Go(func() {
		if _, err := conn.Exec(ctx, "INSERT INTO eu.orders VALUES (2, 'lost')"); err == nil {
			o.told.Add(1)
		}
	})
	c.Leader(others...)
	heard = eventually.Poll(ctx, 30*time.Second, eventually.Pause{Min: 20 * time.Millisecond, Max: time.Second}, func(context.Context) error {
		if state := c.Region(leader).State; state != admin.StateFollowing {
			return errors.New(state)
		}
		return nil
	}) == nil
	watched := o.watched.Load()
	eventually.True(t, time.Minute, "the watcher has tried since", func() bool { return o.watched.Load() > watched+50 })
	for _, region := range others {
		c.byHand(region, "DELETE FROM eu.orders WHERE id = 1")
	}
	c.execAnywhere(others, "INSERT INTO eu.orders VALUES (3, 'chosen')")
	c.Do("heal", func(ctx context.Context) error { return c.Heal(ctx) })
	o.recovered()
	if n := seen(); n != 0 {
		t.Errorf("clients of %s saw %d times what was not chosen", leader, n)
	}
	o.repaired()
	return heard
}
