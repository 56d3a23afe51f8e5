package cluster

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"quorate/deploy/sandbox"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/test/skip"
)

var (
	growTo   = flag.Int("members.grow", 5, "regions that TestGrowAndShrink grows to: 5 or 7")
	pauseMax = flag.Duration("members.pause", 0, "the longest pause of writes that TestGrowAndShrink accepts, on an idle machine; 0: any")
)

// refuses fails the test unless paxosctl fails with a reason.
func (c *Cluster) refuses(reason string, args ...string) {
	c.t.Helper()
	if out, err := c.Paxosctl(args...); err == nil || !strings.Contains(out, reason) {
		c.t.Fatalf("paxosctl %v: %v, want %q:\n%s", args, err, reason, out)
	}
}

// awaitOutput fails the test unless paxosctl soon prints something that matches a pattern.
func (c *Cluster) awaitOutput(pattern string, args ...string) {
	c.t.Helper()
	c.Eventually(2*time.Minute, fmt.Sprintf("paxosctl %v prints %s", args, pattern), func(context.Context) error {
		if out, _ := c.Paxosctl(args...); !regexp.MustCompile(pattern).MatchString(out) {
			return errors.New(out)
		}
		return nil
	})
}

// TestGrowAndShrink adds regions, two at a time, while clients write in two shards. Then it removes
// as many, among them the leaders of both. The feed, the backups and a subscriber must follow.
func TestGrowAndShrink(t *testing.T) {
	skip.Unless(t, skip.Heavy)
	c := Start(t, Options{Regions: 3, Feed: true, Backup: true})
	var machines []*machine
	for n := 4; n <= *growTo; n++ {
		m := c.newMachine(fmt.Sprint("r", n))
		machines, c.Names = append(machines, m), append(c.Names, m.Name)
	}
	leader := c.Leader()
	c.Exec(leader, "CREATE SCHEMA eu")
	appenderIn(c, leader, "public")
	appenderIn(c, leader, "eu")
	c.Exec(leader, "CREATE PUBLICATION shop FOR TABLES IN SCHEMA public")
	c.AllowSlots("copier", "--tables", "by-name")
	c.Command("shard", "create", "eu", "--schema", "eu", "--leader", "r2")
	c.awaitOutput(`eu .*r2`, "shard", "list")
	c.Command("cluster", "adopt")
	appenders := map[string]*Appender{"main": startIn(c, 2, "public"), "eu": startIn(c, 2, "eu")}
	subscriber := c.StartSubscriber()
	subscriber.Exec(appenderTables("public"))
	subscriber.Subscribe("shop", c.ConsumerDSN("copier"))
	subscriber.AwaitCopies()
	step := func(name string, do func()) {
		t.Helper()
		for _, a := range appenders {
			a.AwaitProgress(t, 20, time.Minute)
			a.Forget()
		}
		begun := time.Now()
		do()
		took := time.Since(begun)
		for _, a := range appenders {
			a.AwaitProgress(t, 20, time.Minute)
		}
		t.Logf("%s took %v; longest pause of writes: main %v, eu %v", name, took.Round(time.Millisecond), appenders["main"].Gap().Round(time.Millisecond), appenders["eu"].Gap().Round(time.Millisecond))
		if pause := max(appenders["main"].Gap(), appenders["eu"].Gap()); *pauseMax > 0 && pause > *pauseMax {
			t.Errorf("%s: writes paused for %v", name, pause)
		}
	}
	for pair := range slices.Chunk(machines, 2) {
		step("adding "+pair[0].Name+" and "+pair[1].Name, func() { c.add(pair...) })
	}
	c.awaitOutput(fmt.Sprint(*growTo, " voting regions"), "member", "list")
	step("changing the lease", func() { c.ctl("cluster", "set", "consensus.lease_duration=2s") })
	for pair := range slices.Chunk(machines[2:], 2) {
		step("removing "+pair[0].Name+" and "+pair[1].Name, func() { c.background("member", "remove", pair[0].Name, pair[1].Name).ends(t, "") })
	}
	step("removing r1 and r2, which lead", func() {
		var open []*program
		for i, schema := range []string{"public", "eu"} { // eu is handed over after main
			region := c.Names[i]
			p := launch(t, filepath.Join(c.Dir, region+"-psql.log"), "", "psql", "-X", "-v", "ON_ERROR_STOP=1", "-d", c.DSN(region), "-c", "BEGIN",
				"-c", "UPDATE "+schema+".clients SET last = 0 WHERE client = 63", "-c", fmt.Sprintf("SELECT pg_sleep(%d)", 5+4*i), "-c", "COMMIT")
			p.await(t, "UPDATE 1")
			open = append(open, p)
		}
		c.background("member", "remove", "r1", "r2").ends(t, "")
		for _, p := range open {
			p.ends(t, "")
		}
	})
	for _, region := range c.Names[:3] {
		if n := c.logged(region, "sidecar starting"); n != 1 {
			t.Errorf("the sidecar of %s has started %d times", region, n)
		}
	}
	c.awaitOutput("this region was removed", "status", "--addr", c.desc.Regions[0].Admin)
	step("switching them off", func() {
		c.HandOver("r4", "--addr", c.desc.Regions[2].Admin)
		c.awaitOutput("^r4$", "leader", "--addr", c.desc.Regions[2].Admin)
		c.KillNow("r1", sandbox.Both)
		c.KillNow("r2", sandbox.Both)
		for _, m := range machines[2:] {
			m.sidecar.kill()
		}
	})
	for _, a := range appenders {
		a.Stop()
	}
	c.awaitSameRows("r3", "r4", "r5")
	js := c.jetStream(t, "r3")
	for shard, a := range appenders {
		a.Check(t, "r3", "r4", "r5")
		a.checkFeed(t, js, shard)
	}
	c.Eventually(time.Minute, "a subscriber that equals the cluster", func(ctx context.Context) error { return subscriber.Differs(ctx, "r4") })
	c.Backup(false)
	if report, err := c.Archive().Check(t.Context()); err != nil || !report.Current || len(report.Problems)+len(report.Breaks) > 0 {
		t.Errorf("the archive: %+v, %v", report, err)
	}
	dialled := func() int { return c.logged("r3", "route handshake error") + c.logged("r3", "connect to route") }
	before := dialled()
	if time.Sleep(1100 * time.Millisecond); dialled() > before { // NATS tries once a second
		t.Error("r3 still dials the NATS server of a removed region")
	}
}

// TestClusterRecord takes one cluster from its files to a record, and through what can go wrong
// with changes of members.
func TestClusterRecord(t *testing.T) {
	c := Start(t, Options{Regions: 3})
	r4, successor := c.newMachine("r4"), c.newMachine("r4b")
	ca := sandbox.CertificateDir(c.Dir)
	add := []string{"member", "add", "r4", "--peer", r4.Address("peer"), "--ca-dir", ca}
	r1, r3 := c.desc.Regions[0].Admin, c.desc.Regions[2].Admin
	AppenderSchema(c, c.Leader())
	writers := StartAppender(c, 1)
	defer writers.Stop()
	run := func(name string, f func(t *testing.T, c *Cluster)) {
		if !t.Run(name, func(t *testing.T) { f(t, c.in(t)) }) {
			t.FailNow() // each begins where the last has ended
		}
	}

	run("files_rule_until_adopted", func(t *testing.T, c *Cluster) {
		c.refuses("run paxosctl cluster adopt", "member", "remove", "r3")
		c.ctl("member", "apply")
		c.ctl("cluster", "adopt", "--dry-run")
		c.refuses("run paxosctl cluster adopt", "cluster", "show")
		c.ctl("cluster", "adopt", "--addr", r3)
		c.refuses("paxosctl cluster apply", "member", "apply")
	})
	run("settings_change", func(t *testing.T, c *Cluster) {
		c.refuses("less than three times the heartbeat_interval", "cluster", "set", "consensus.lease_duration=200ms")
		c.HandOver("r1")
		c.ctl("cluster", "set", "remote_apply_regions=r2", "--addr", r3)
		c.Do("pause r2", func(ctx context.Context) error { return c.Pause(ctx, "r2", sandbox.Postgres) })
		commit := launch(t, filepath.Join(c.Dir, "psql.log"), "", "psql", "-X", "-d", c.DSN("r1"), "-c", "SET synchronous_commit = remote_apply", "-c", "UPDATE clients SET last = 0 WHERE client = 63")
		c.awaitOutput("remote_apply", "status", "--addr", r1)
		if strings.Contains(commit.output(), "UPDATE") {
			t.Error("a commit has returned that r2 has not applied")
		}
		c.ctl("cluster", "set", "remote_apply_regions=", "preferred_leader=")
		commit.ends(t, "")
		c.Do("resume r2", func(ctx context.Context) error { return c.Resume(ctx, "r2", sandbox.Postgres) })
	})
	run("two_operators", func(t *testing.T, c *Cluster) {
		file := filepath.Join(t.TempDir(), "cluster.yaml")
		edited := strings.Replace(c.ctl("cluster", "export"), "election_round_trips: 4", "election_round_trips: 5", 1)
		if err := os.WriteFile(file, []byte(edited), 0o600); err != nil {
			t.Fatal(err)
		}
		c.awaitOutput("election_round_trips changes from 4 to 5", "cluster", "apply", "-f", file, "--dry-run")
		c.ctl("cluster", "set", "consensus.lease_duration=2s")
		c.refuses("export it again", "cluster", "apply", "-f", file)
	})
	run("token_expired", func(t *testing.T, c *Cluster) {
		adding := c.background(append(add, "--token-validity", "1s")...)
		adding.ends(t, "has expired")
		r4.join(t, adding.tokenFor(t, "r4")).ends(t, "the token expired")
	})
	run("remove_beside_a_dead_region", func(t *testing.T, c *Cluster) {
		c.HandOver("r1")
		c.KillNow("r3", sandbox.Sidecar)
		c.refuses("there is no answer from r3", "member", "remove", "r2", "--dry-run")
		c.refuses("there is no answer from r3", "member", "remove", "r2")
		c.refuses("there is no answer from r3", "member", "set", "r2", "--kind", "learner")
		c.refuses("At the new address there is no sidecar of r2", "member", "set", "r2", "--peer", successor.Address("peer"))
		c.refuses("At the new address there is no sidecar of r1", "member", "set", "r1", "--peer", successor.Address("peer"))
		_, port, _ := strings.Cut(c.desc.Regions[1].Address("peer"), ":")
		c.awaitOutput("region r2 moves", "member", "set", "r2", "--peer", "localhost:"+port, "--dry-run")
		c.awaitOutput("region r3 is removed", "member", "remove", "r3", "--dry-run")
	})
	run("killed_while_joining", func(t *testing.T, c *Cluster) {
		adding := c.background(add...)
		token := adding.tokenFor(t, "r4")
		adding.kill()
		joining := r4.join(t, token)
		joining.await(t, "waiting until")
		c.Eventually(time.Minute, "the key in the record", func(context.Context) error {
			if record, err := savedRecord(filepath.Join(c.Dir, "r1", "quorate")); err != nil || record.Region("r4").Invitation.Key == "" {
				return fmt.Errorf("not yet: %v", err)
			}
			return nil
		})
		joining.kill()
		successor.join(t, token).ends(t, "used by another machine")
		adding = c.background(add...)
		r4.join(t, token).ends(t, "")
		r4.start()
		r4.sidecar.await(t, "joining as a new replica")
		r4.sidecar.kill()
		r4.start()
		adding.ends(t, "")
		successor.join(t, token).ends(t, "no open invitation")
	})
	run("away_while_a_region_joined", func(t *testing.T, c *Cluster) {
		writers.Stop()
		c.awaitOutput("(?m)^r4 .* ok$", "status", "--addr", r1)
		c.HandOver("r4", "--addr", r1)
		c.awaitOutput("^r4$", "leader", "--addr", r1)
		c.Exec("r4", "CREATE TABLE after_joining AS SELECT 1 AS id")
		c.StartAgain("r3")
		c.awaitSameRows("r4", "r3")
	})
	run("replaced_machine_returns", func(t *testing.T, c *Cluster) {
		replace := []string{"member", "replace", "r4", "--peer", successor.Address("peer"), "--ca-dir", ca}
		c.HandOver("r1", "--addr", r1)
		c.refuses("still answers", replace...)
		r4.sidecar.kill()
		replacing := c.background(replace...)
		successor.join(t, replacing.tokenFor(t, "r4")).ends(t, "")
		successor.start()
		replacing.ends(t, "")
		members := func() string {
			return regexp.MustCompile(`(?m)^r4 +\d+ +voter`).FindString(c.ctl("member", "list", "--addr", r1))
		}
		c.awaitOutput(`(?m)^r4 +\d+ +voter`, "member", "list", "--addr", r1)
		before := members()
		// The old machine has lost its disk too, so it asks for a new replica.
		if err := os.RemoveAll(filepath.Join(r4.dir, "quorate")); err != nil {
			t.Fatal(err)
		}
		r4.start()
		r4.sidecar.await(t, "this certificate is that of an earlier one")
		r4.sidecar.kill()
		if after := members(); after != before || before == "" {
			t.Errorf("r4 was %q, and is %q", before, after)
		}
	})
	run("record_survives_truncation", func(t *testing.T, c *Cluster) {
		// The log of a region that is seeded begins after all changes, and its file knows none of them.
		c.Do("wipe r3", func(ctx context.Context) error { return c.Wipe(ctx, "r3") })
		c.StartAgain("r3")
		c.awaitSameRows("r1", "r3", "r4b")
		c.awaitOutput(`(?m)^r3 +[4-9] +voter`, "member", "list", "--addr", r1)
		c.AwaitAccepted("cluster", "set", "consensus.lease_duration=2s") // which waits until the old members have no say
		for _, region := range []string{"r3", "r1", "r2"} {
			c.KillNow(region, sandbox.Sidecar)
		}
		if err := os.Remove(filepath.Join(c.Dir, "r3", "quorate", "record.json")); err != nil {
			t.Fatal(err)
		}
		c.StartAgain("r3")
		c.awaitOutput(`(?s)r4 +voter +member +`+successor.Address("peer")+`.*lease_duration +2s`, "cluster", "show", "--addr", r3)
		c.StartAgain("r1")
		c.ctl("member", "remove", "r2")
		// A former leader closes its database until it knows that it needs no repair.
		c.awaitOutput(`(?m)^r1 .* (following|leading) `, "status", "--addr", r1)
		writers.Check(t, "r1", "r3", "r4b")
	})
}

// TestInitAndJoinWithoutTLS begins with one region, and adds one without a token. A consumer of the
// change feed keeps its place all the time.
func TestInitAndJoinWithoutTLS(t *testing.T) {
	postgrestest.SkipIfShort(t)
	c := &Cluster{t: t, Dir: t.TempDir(), desc: &sandbox.Description{}}
	c.watch()
	r1, r2, stale := c.newMachine("r1"), c.newMachine("r2"), c.newMachine("r2b")
	addr := []string{"--addr", r1.Address("admin")}
	c.beginWithFeed(r1)
	add := append(addr, "member", "add", "r2", "--nats-route", r2.Address("nats_cluster"))
	c.refuses("r1 --nats-route HOST:7463", append(add, "--peer", r2.Address("peer"))...)
	c.ctl(append(addr, "member", "set", "r1", "--nats-route", r1.Address("nats_cluster"))...)
	join := []string{"join", "--region", "r2", "--seed", r1.Address("peer")}
	r2.setUp(t, "", join...).ends(t, "no open invitation")
	c.ctl(append(add, "--peer", stale.Address("peer"), "--wait=false")...)
	stale.setUp(t, "", join...).ends(t, "")
	c.Exec("r1", "INSERT INTO kept VALUES (2)")
	r1.consumes(2, false)

	adding := c.background(append(add, "--peer", r2.Address("peer"))...)
	adding.await(t, "quorate join --region r2 --seed "+r1.Address("peer"))
	r2.setUp(t, "", join...).ends(t, "")
	r2.start()
	adding.ends(t, "")
	c.Exec("r1", "INSERT INTO kept VALUES (3)")
	c.awaitSameRows("r1", "r2")
	r2.consumes(3, false)
	// The file of r1 lists only r1.
	if told, _ := exec.CommandContext(t.Context(), Daemon(t), "check", "--config", filepath.Join(r1.dir, "region.yaml")).CombinedOutput(); !strings.Contains(string(told), "2 regions: ok") || strings.Contains(string(told), "one voter") {
		t.Errorf("quorate check does not count the regions of the cluster record:\n%s", told)
	}

	stale.start()
	stale.sidecar.await(t, "region r2 is another machine")
	c.ctl(append(addr, "member", "remove", "r2")...)
	r2.sidecar.kill()
	c.Exec("r1", "INSERT INTO kept VALUES (4)")
	r1.consumes(4, false)

	// Its file lists no region that could tell it of the cluster.
	r1.sidecar.kill()
	if err := os.RemoveAll(filepath.Join(r1.dir, "quorate")); err != nil {
		t.Fatal(err)
	}
	r1.start()
	r1.sidecar.await(t, "creates no cluster")
}
