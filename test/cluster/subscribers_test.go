package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"quorate/deploy/sandbox"
	"quorate/test/skip"
)

var subscriberKills = flag.Int("subscriber.kills", 2, "how often TestSubscriberSurvivesLeaders kills the leader")

// listedSlot is what paxosctl slot list shows of a replication slot.
type listedSlot struct {
	Name  string `json:"name"`
	State string `json:"state"`
}

// awaitListed waits until paxosctl lists exactly these slots, each as "name: state".
func (c *Cluster) awaitListed(want ...string) {
	c.t.Helper()
	c.Eventually(time.Minute, "the replication slots", func(context.Context) error {
		out, err := c.Paxosctl("slot", "list", "-o", "json")
		var v struct{ Slots []listedSlot }
		if err = errors.Join(err, json.Unmarshal([]byte(out), &v)); err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		var got []string
		for _, s := range v.Slots {
			got = append(got, s.Name+": "+s.State)
		}
		if !slices.Equal(got, want) {
			return fmt.Errorf("they are %q, want %q", got, want)
		}
		return nil
	})
}

// appenderTables creates those of an Appender in a subscriber. appended has no key, so that a row that comes twice stays twice.
func appenderTables(schema string) string {
	return fmt.Sprintf(`CREATE SCHEMA IF NOT EXISTS %s; CREATE TABLE %[1]s.appended (client int, number int, at timestamptz);
		CREATE TABLE %[1]s.clients (client int PRIMARY KEY, last int, appended int)`, schema)
}

// awaitRows waits until the subscriber has as many rows as were acknowledged a moment after the call.
func (s *Subscriber) awaitRows(a *Appender) {
	s.c.t.Helper()
	a.AwaitProgress(s.c.t, 20, time.Minute)
	s.awaitCount("rows in the subscriber", "SELECT count(*) FROM "+a.schema+".appended", a.Acked())
}

// pause disables a subscription, and waits until its stream has ended.
func (s *Subscriber) pause(name string) {
	s.c.t.Helper()
	s.Exec("ALTER SUBSCRIPTION " + name + " DISABLE")
	s.awaitCount("the end of the stream", "SELECT (count(pid) = 0)::int FROM pg_stat_subscription WHERE subname = '"+name+"'", 1)
}

// TestSubscriberSurvivesLeaders has a subscription copy its tables under load, and go on while leaders are killed,
// hand over, and are cut off. It must get each effective row once, and no other.
func TestSubscriberSurvivesLeaders(t *testing.T) {
	t.Parallel()
	c := Start(t, Options{Regions: 3})
	leader := c.Leader()
	c.Exec(c.Others(leader)[0], "CREATE TEMP TABLE shifts_the_oids (n int)")
	AppenderSchema(c, leader)
	const documents = "CREATE TABLE documents (id int PRIMARY KEY, body text)"
	c.Exec(leader, documents, "INSERT INTO documents SELECT n, repeat('x', 200000) FROM generate_series(1, 100) n",
		"CREATE PUBLICATION shop FOR ALL TABLES")
	c.AllowSlots("copier", "--tables", "by-name")
	a := StartAppender(c, 2)
	defer a.Stop()
	a.AwaitProgress(t, 20, time.Minute)

	// The copies stand still at their first row. All of appended has arrived by then, and not all of documents.
	s := c.StartSubscriber()
	s.Exec(appenderTables("public"), documents,
		"CREATE FUNCTION stall() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_advisory_xact_lock_shared(1); RETURN NEW; END'")
	for _, table := range []string{"appended", "documents"} {
		s.Exec("CREATE TRIGGER stall BEFORE INSERT ON "+table+" FOR EACH ROW EXECUTE FUNCTION stall()", "ALTER TABLE "+table+" ENABLE ALWAYS TRIGGER stall")
	}
	gate := s.Connect()
	must(t, gate, "SELECT pg_advisory_lock(1)")
	s.Subscribe("shop", c.ConsumerDSN("copier"))
	s.awaitCount("copies that have begun", "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND NOT granted", 2)

	var pauses []time.Duration
	for kill := range *subscriberKills {
		killed := time.Now()
		c.KillNow(leader, sandbox.Both)
		next := c.Leader(c.Others(leader)...)
		if kill == 0 {
			must(t, gate, "SELECT pg_advisory_unlock(1)")
		}
		s.awaitRows(a)
		pauses = append(pauses, time.Since(killed).Round(100*time.Millisecond))
		c.StartAgain(leader)
		c.Do("all regions", c.AwaitReady)
		leader = next
	}
	t.Logf("from each kill until the subscriber had new rows: %v", pauses)

	next := c.Others(leader)[0]
	c.HandOver(next)
	leader = next
	s.awaitRows(a)

	// Both consumers are connected to the leader's own gateway when it is cut off, and commits what no majority gets.
	received := filepath.Join(t.TempDir(), "received")
	recvlogical := func(args ...string) *exec.Cmd {
		return exec.CommandContext(t.Context(), "pg_recvlogical", append([]string{"--dbname", c.ConsumerDSN("copier", leader), "--slot", "tail"}, args...)...)
	}
	if out, err := recvlogical("--create-slot", "--plugin", "pgoutput").CombinedOutput(); err != nil {
		t.Fatalf("pg_recvlogical --create-slot: %v\n%s", err, out)
	}
	tail := recvlogical("--start", "--file", received, "-o", "proto_version=1", "-o", "publication_names=shop")
	if err := tail.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() { _, _ = tail.Process.Kill(), tail.Wait() }()
	awaitReceived := func(text string) (all string) {
		c.Eventually(time.Minute, "pg_recvlogical", func(context.Context) error {
			b, err := os.ReadFile(received)
			if all = string(b); !strings.Contains(all, text) {
				return errors.Join(err, fmt.Errorf("%q has not arrived", text))
			}
			return nil
		})
		return all
	}
	c.Exec(leader, "INSERT INTO documents VALUES (1001, 'before the cut')")
	awaitReceived("before the cut")
	doomed := c.Connect(leader)
	c.Do("cut off the leader", func(ctx context.Context) error { return c.Partition(ctx, leader) })
	waiting, giveUp := context.WithTimeout(t.Context(), time.Second)
	if _, err := doomed.Exec(waiting, "INSERT INTO documents VALUES (1002, 'never effective')"); err == nil {
		t.Fatal("a leader that is cut off has acknowledged a commit")
	}
	giveUp()
	c.Exec(c.Leader(c.Others(leader)...), "INSERT INTO documents VALUES (1003, 'after the cut')")
	c.Do("heal", func(ctx context.Context) error { return c.Heal(ctx) })
	if strings.Contains(awaitReceived("after the cut"), "never effective") {
		t.Error("pg_recvlogical has got a commit that no majority had")
	}

	s.awaitRows(a)
	a.Stop()
	c.AwaitEqual()
	a.Check(t, c.Names...)
	s.AwaitEqual()
	c.awaitListed("shop: ok", "tail: ok") // those of the copies are gone
	s.Exec("DROP SUBSCRIPTION shop")
	c.awaitListed("tail: ok")
}

// TestSlotsKeepTheLog checks that slots outlast truncation, restarts and seeding, and that one whose consumer stays
// away is reported before it is lost.
func TestSlotsKeepTheLog(t *testing.T) {
	skip.Unless(t, skip.Heavy)
	t.Parallel()
	c := Start(t, Options{Regions: 3, Settings: map[string]string{"log.segment_bytes": "1MiB", "log.keep_bytes": "2MiB", "log.max_bytes": "12MiB"}})
	leader := c.Leader()
	const table = "CREATE TABLE t (id serial, v text)"
	c.Exec(leader, table, "CREATE PUBLICATION shop FOR TABLE t")
	c.AllowSlots("copier", "--tables", "by-name")
	write := func(mebibytes int) {
		t.Helper()
		c.Exec(leader, slices.Repeat([]string{"INSERT INTO t (v) SELECT repeat(md5(random()::text), 80) FROM generate_series(1, 100)"}, 4*mebibytes)...)
	}
	// Two checkpoints let the log be truncated at once: see TestLogIsCut.
	awaitTruncation := func(past uint64) {
		t.Helper()
		c.Eventually(2*time.Minute, "truncation", func(ctx context.Context) error {
			c.Exec(leader, "CHECKPOINT")
			sleep(ctx, 250*time.Millisecond)
			for region, log := range c.logs() {
				if log.Base <= past {
					return fmt.Errorf("the log of %s begins after slot %d, not %d", region, log.Base, past)
				}
			}
			return nil
		})
	}
	s := c.StartSubscriber()
	s.Exec(table)
	s.Subscribe("shop", c.ConsumerDSN("copier"))
	created := c.logs()[leader].Chosen
	write(4)
	s.AwaitEqual()
	awaitTruncation(created)

	// The subscriber falls behind by more than log.keep_bytes. The next leader has none of that in its log.
	s.pause("shop")
	behind := c.logs()[leader].Chosen
	write(4)
	c.Exec(leader, "CHECKPOINT")
	seeded := c.Others(leader)[0]
	c.Do("wipe", func(ctx context.Context) error { return c.Wipe(ctx, seeded) })
	c.StartAgain(seeded)
	c.Do("all regions", c.AwaitReady)
	c.Exec(leader, "CHECKPOINT")
	for _, region := range c.Names {
		c.KillNow(region, sandbox.Sidecar)
	}
	for _, region := range c.Names {
		c.StartAgain(region)
	}
	c.HandOver(seeded)
	leader = seeded
	if base := c.logs()[seeded].Base; base <= behind {
		t.Fatalf("the log of the seeded region begins after slot %d, and has what follows slot %d", base, behind)
	}
	s.Exec("ALTER SUBSCRIPTION shop ENABLE")
	s.AwaitEqual()

	s.Exec("ALTER SUBSCRIPTION shop DISABLE")
	behind = c.logs()[leader].Chosen
	write(8)
	c.awaitListed("shop: at risk")
	c.Eventually(time.Minute, "the warning", func(context.Context) error {
		if health := c.Region(leader).Health; !strings.Contains(health, "replication slot shop keeps more than half") {
			return errors.New("HEALTH is " + health)
		}
		return nil
	})
	if out, _ := c.Paxosctl("doctor"); !strings.Contains(out, "replication slot shop keeps more than half") {
		t.Errorf("doctor does not warn:\n%s", out)
	}
	region, err := c.desc.Region(leader)
	if err != nil {
		t.Fatal(err)
	}
	if !strings.Contains(MetricsAt(t, region.Address("probes")), "\nquorate_replication_slots_at_risk 1\n") {
		t.Error("the metric does not warn")
	}
	write(7)
	awaitTruncation(behind + 2)
	c.awaitListed("shop: lost")
	wantCode(t, "START_REPLICATION on a lost slot", startStream(t.Context(), c.replicate("copier"), "shop", 0), "55000")
	c.ctl("slot", "drop", "shop")
	c.awaitListed()
}

// TestSubscriberOfAShard folds and unfolds a shard under its subscriber, and while that is away.
func TestSubscriberOfAShard(t *testing.T) {
	t.Parallel()
	c := Start(t, Options{Regions: 3})
	leader := c.Leader()
	c.Exec(leader, "CREATE SCHEMA eu", "CREATE SCHEMA asia", "CREATE TABLE asia.t (id int PRIMARY KEY)")
	AppenderSchema(c, leader)
	appenderIn(c, leader, "eu")
	c.Exec(leader, "CREATE PUBLICATION eu FOR TABLES IN SCHEMA eu", "CREATE PUBLICATION rest FOR TABLES IN SCHEMA public, asia")
	c.ctl("shard", "create", "eu", "--schema", "eu", "--leader", c.Others(leader)[0])
	c.awaitPreferred(leader)
	c.AllowSlots("copier", "--tables", "by-name")
	c.AllowSlots("eu_copier", "--tables", "by-name", "--shard", "eu")
	inMain, inEU := StartAppender(c, 1), startIn(c, 1, "eu")
	defer inMain.Stop()
	defer inEU.Stop()
	inEU.AwaitProgress(t, 20, time.Minute)
	s := c.StartSubscriber()
	s.Exec(appenderTables("public"), appenderTables("eu"), "CREATE SCHEMA asia", "CREATE TABLE asia.t (id int)")
	s.Subscribe("eu", c.ConsumerDSN("eu_copier"))
	s.Subscribe("rest", c.ConsumerDSN("copier"))
	s.awaitRows(inEU)
	s.awaitRows(inMain)

	for _, step := range []string{"fold", "unfold"} {
		c.ctl("shard", step, "eu")
		s.awaitRows(inEU)
	}
	s.Exec("ALTER SUBSCRIPTION eu DISABLE")
	for _, step := range []string{"fold", "unfold", "fold"} {
		c.ctl("shard", step, "eu")
		inEU.AwaitProgress(t, 20, time.Minute)
	}
	c.HandOver(c.Others(leader)[1])
	s.Exec("ALTER SUBSCRIPTION eu ENABLE")
	s.awaitRows(inEU)

	// A slot that begins while the shard is folded.
	conn := c.replicate("eu_copier")
	createSlot(t, conn, "late", "TEMPORARY", "nothing")
	c.ctl("shard", "unfold", "eu")
	wantCode(t, "a publication with tables of main", startStreamOf(t.Context(), conn, "late", 0, "rest"), "0A000")
	if err := startStreamOf(t.Context(), conn, "late", 0, "eu"); err != nil {
		t.Fatal(err)
	}
	inEU.Stop()
	c.Exec(c.Others(leader)[0], "INSERT INTO eu.appended VALUES (63, 424242)")
	current := c.currentPositions(t, "eu_copier", "eu")
	_, end := receiveUntil(t, conn, "424242")
	requireReached(t, conn, end, current)
	conn.Close(t.Context())

	// A publication that is created while the shard is apart is in no log that its slots read.
	conn = c.replicate("eu_copier")
	createSlot(t, conn, "later", "TEMPORARY", "nothing")
	c.Exec(c.Leader(), "CREATE PUBLICATION unseen")
	c.ctl("shard", "fold", "eu")
	c.Exec(c.Leader(), "ALTER PUBLICATION unseen ADD TABLE eu.appended", "INSERT INTO eu.appended VALUES (63, 434343)")
	current = c.currentPositions(t, "eu_copier", "eu")
	if err := startStreamOf(t.Context(), conn, "later", 0, "unseen"); err != nil {
		t.Fatal(err)
	}
	_, end = receiveUntil(t, conn, "434343")
	requireReached(t, conn, end, current)

	c.refuses("replication slot rest", "shard", "create", "asia", "--schema", "asia", "--leader", leader)
	c.refuses("replication slot rest", "shard", "move", "asia", "--to", "eu")
	c.refuses("replication slot eu", "shard", "drop", "eu")
	inMain.Stop()
	c.AwaitEqual()
	s.AwaitEqual()
}
