package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"go.yaml.in/yaml/v3"

	"quorate/deploy/sandbox"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/test/skip"
)

// TestFlexibleQuorums: with four of five in phase 1 and two in phase 2 a commit takes
// the round trip to the nearest region, 12 ms; a majority would need the 25 ms to the
// second nearest. The product must say what these sizes give up.
func TestFlexibleQuorums(t *testing.T) {
	skip.Unless(t, skip.Heavy)
	postgrestest.SkipIfShort(t)
	one := 1
	c := Start(t, Options{WAN: "global", Phase1: 4, Phase2: 2, Durability: &one})
	refusedUnlessSaid(t, c)
	if leader := c.Leader(); leader != "r1" {
		c.HandOver("r1")
	}
	conn := c.Connect("r1")
	must(t, conn, "CREATE TABLE t (id int PRIMARY KEY)")
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	var took []time.Duration
	for i := range 200 {
		begun := time.Now()
		if _, err := conn.Exec(ctx, "INSERT INTO t VALUES ($1)", i); err != nil {
			t.Fatal(err)
		}
		took = append(took, time.Since(begun))
	}
	slices.Sort(took)
	p50, p99 := took[len(took)/2], took[len(took)*99/100]
	t.Logf("commits at r1: p50 %v, p99 %v", p50, p99)
	// A busy machine is slow, but never ahead of its links.
	if fastest := took[0]; fastest < 11*time.Millisecond {
		t.Errorf("the fastest commit took %v, less than the 12 ms to the nearest region", fastest)
	}
	measured(t, "the fastest commit", took[0], 25*time.Millisecond)
	// A commit needs the answer of the nearest region only.
	farther := c.without("r1", "r2")
	for _, region := range farther {
		c.Do("pause "+region, func(ctx context.Context) error { return c.Pause(ctx, region, sandbox.Sidecar) })
	}
	must(t, conn, "UPDATE t SET id = id WHERE id = 0")
	for _, region := range farther {
		c.Do("resume "+region, func(ctx context.Context) error { return c.Resume(ctx, region, sandbox.Sidecar) })
	}
	c.Eventually(30*time.Second, "the quorums in quorate.status", func(context.Context) error {
		if got := query[string](c, "r1", "SELECT phase1_quorum || ' ' || phase2_quorum || ' ' || durability_regions FROM quorate.status"); got != "4 2 1" {
			return fmt.Errorf("phase 1, phase 2, losses: %s", got)
		}
		return nil
	})
	out := c.ctl("status")
	for _, want := range []string{"an acknowledged commit is on disk in 2 regions", "REDUCED DURABILITY: losing 2 of 5 voting regions can lose acknowledged commits; you can lose 1", "phase 1 (electing a leader) 4, phase 2 (committing) 2 of 5"} {
		if !strings.Contains(out, want) {
			t.Errorf("paxosctl status does not say %q:\n%s", want, out)
		}
	}
	if out := c.ctl("member", "apply", "--dry-run"); !strings.Contains(out, "nothing to change") {
		t.Errorf("paxosctl member apply: %s", out)
	}
	// The file says otherwise in every region, and is applied.
	quorumsBecome(t, c, 3, 3, 2)
	quorumsBecome(t, c, 4, 2, 1)
	pgbench(t, c, "r1")
	// One region may be lost, the leader's too.
	c.KillNow("r1", "")
	leader := c.Leader(c.without("r1")...)
	c.Exec(leader, "INSERT INTO t VALUES (1000)")
	c.AwaitEqual(c.without("r1")...)
	if n := query[int](c, leader, "SELECT count(*)::int FROM t"); n != 201 {
		t.Errorf("%d of 201 acknowledged rows are left", n)
	}
}

// pgbench makes its tables and runs on a region, as it comes.
func pgbench(t *testing.T, c *Cluster, region string) {
	t.Helper()
	for _, args := range [][]string{{"-i", "-s", "2", "-q"}, {"-c", "8", "-j", "2", "-T", "5", "-n"}} {
		if out, err := exec.Command("pgbench", append(args, c.DSN(region))...).CombinedOutput(); err != nil {
			t.Fatalf("pgbench %v: %v\n%s", args, err, out)
		}
	}
	c.AwaitEqual()
}

// quorumsBecome changes the quorums of a running cluster, as an operator does.
func quorumsBecome(t *testing.T, c *Cluster, phase1, phase2, losses int) {
	t.Helper()
	size := regexp.MustCompile(`(phase1_quorum|phase2_quorum|durability_regions): \d+`)
	for _, region := range c.Names {
		file := c.Region(region).ConfigFile
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		text = size.ReplaceAllFunc(text, func(setting []byte) []byte {
			name, _, _ := strings.Cut(string(setting), ":")
			return fmt.Appendf(nil, "%s: %d", name, map[string]int{"phase1_quorum": phase1, "phase2_quorum": phase2, "durability_regions": losses}[name])
		})
		if err := os.WriteFile(file, text, 0o644); err != nil {
			t.Fatal(err)
		}
		c.KillNow(region, sandbox.Sidecar)
		c.StartAgain(region)
	}
	leader := c.Leader()
	if out := c.ctl("status"); !strings.Contains(out, "region.yaml differs from the cluster's membership") {
		t.Errorf("status does not show that the file asks for something else:\n%s", out)
	}
	c.Command("member", "apply")
	c.Eventually(30*time.Second, "the change", func(context.Context) error {
		want := fmt.Sprintf("phase 1 (electing a leader) %d, phase 2 (committing) %d; %d may be lost", phase1, phase2, losses)
		if out := c.ctl("member", "list"); !strings.Contains(out, want) {
			return errors.New(out)
		}
		return nil
	})
	c.Exec(c.Leader(), fmt.Sprintf("CREATE TABLE q%d%d (id int PRIMARY KEY)", phase1, phase2))
	if leader != "r1" {
		c.HandOver("r1")
	}
}

// refusedUnlessSaid checks that the same sizes are refused without durability_regions.
func refusedUnlessSaid(t *testing.T, c *Cluster) {
	t.Helper()
	text, err := os.ReadFile(c.Region("r1").ConfigFile)
	if err != nil {
		t.Fatal(err)
	}
	silent := filepath.Join(t.TempDir(), "region.yaml")
	var lines []string
	for l := range strings.SplitSeq(string(text), "\n") {
		if !strings.HasPrefix(l, "durability_regions") {
			lines = append(lines, l)
		}
	}
	if err := os.WriteFile(silent, []byte(strings.Join(lines, "\n")), 0o600); err != nil {
		t.Fatal(err)
	}
	out, err := exec.Command(Daemon(t), "run", "--config", silent).CombinedOutput()
	if err == nil || !strings.Contains(string(out), "set durability_regions: 1 to accept that") {
		t.Errorf("without durability_regions: %v\n%s", err, out)
	}
}

// TestWitnessAndLearner: one of five voters has no database, and yet any two may be
// lost. A sixth region has a database and no vote, and never leads.
func TestWitnessAndLearner(t *testing.T) {
	skip.Unless(t, skip.Heavy)
	t.Parallel() // it mostly waits
	c := Start(t, Options{Regions: 6, Witnesses: []string{"r5"}, Learners: []string{"r6"}})
	first := c.Leader()
	c.Exec(first, "CREATE TABLE t (id int PRIMARY KEY)", "INSERT INTO t SELECT generate_series(1, 1000)")
	c.AwaitEqual(c.without("r5")...)
	if w := c.Region("r5"); w.Role != "witness" || w.State != "witness" || w.PostgresPID != 0 || !w.Healthy {
		t.Errorf("the witness is %+v", w)
	}
	if l := c.Region("r6"); l.Role != "learner" || l.State != "following" || !l.Healthy {
		t.Errorf("the learner is %+v", l)
	}
	for _, region := range []string{"r5", "r6"} {
		if out, err := c.Paxosctl("leader", "transfer", "--to", region); err == nil || !strings.Contains(out, "no voter with a database") {
			t.Errorf("leadership for %s: %v, %s", region, err, out)
		}
	}
	// A command that needs the leader works through any region.
	c.AllowSlots("copier", "--tables", "by-name")
	for _, region := range []string{first, c.other(first, "r5", "r6"), "r5", "r6"} {
		through := func(args ...string) []string { return append(args, "--addr", c.Region(region).Addresses["admin"]) }
		c.ctl(through("slot", "allow", "copier", "--tables", "by-name")...)
		c.ctl(through("verify")...)
		c.ctl(through("member", "apply", "--dry-run")...)
		c.ctl(through("leader", "transfer", "--to", first)...)
		c.refuses("no voter with a database", through("leader", "transfer", "--to", "r5")...)
		c.refuses(`no shard "none"`, through("shard", "fold", "none")...)
		c.refuses(`no shard "none"`, through("shard", "set", "none", "--leader", first, "--dry-run")...)
	}
	// Two of five voters go, the leader among them; the witness makes up the
	// majority.
	second := c.other(first, "r5", "r6")
	c.KillNow(first, "")
	c.KillNow(second, "")
	leader := c.Leader(c.without(first, second)...)
	if leader == "r5" || leader == "r6" {
		t.Fatalf("%s leads", leader)
	}
	c.Exec(leader, "INSERT INTO t SELECT generate_series(1001, 2000)")
	c.AwaitEqual(c.without(first, second, "r5")...)
	if n := query[int](c, "r6", "SELECT count(*)::int FROM t"); n != 2000 {
		t.Errorf("the learner holds %d of 2000 rows", n)
	}
	c.StartAgain(first)
	c.StartAgain(second)
	c.AwaitEqual(c.without("r5")...)
	// A witness that lost its disk comes back as a new replica, without a seeding.
	before := query[string](c, leader, "SELECT string_agg(region || ' ' || kind, ', ' ORDER BY region) FROM quorate.regions")
	c.Do("wipe r5", func(ctx context.Context) error { return c.Wipe(ctx, "r5") })
	c.StartAgain("r5")
	c.Eventually(30*time.Second, "the witness to vote again", func(context.Context) error {
		out := c.ctl("member", "list")
		for l := range strings.SplitSeq(out, "\n") {
			if f := strings.Fields(l); len(f) >= 4 && f[0] == "r5" && f[1] == "7" && f[2] == "witness" {
				return nil
			}
		}
		return fmt.Errorf("%s", out)
	})
	if want := "r1 voter, r2 voter, r3 voter, r4 voter, r5 witness, r6 learner"; before != want {
		t.Errorf("quorate.regions: %s, want %s", before, want)
	}
	c.Exec(leader, "INSERT INTO t SELECT generate_series(2001, 2100)")
	c.AwaitEqual(c.without("r5")...)
	membersChange(t, c)
}

// membersChange makes the leading voter a learner, then a voter again while another
// region leaves, and then removes two regions at once, all by region.yaml and one
// command.
func membersChange(t *testing.T, c *Cluster) {
	t.Helper()
	c.configure(func(region map[string]any) bool {
		if region["name"] == "r4" {
			region["kind"] = "learner"
		}
		return true
	})
	// It leads, and gives leadership up in order to become one.
	c.HandOver("r4")
	c.Exec("r4", "INSERT INTO t SELECT generate_series(2301, 2400)")
	before := c.logs()["r4"]
	c.applyMembers("region r4 changes from voter to learner")
	c.awaitMembers("r1 voter, r2 voter, r3 voter, r4 learner, r5 witness, r6 learner")
	if out, err := c.Paxosctl("leader", "transfer", "--to", "r4"); err == nil {
		t.Errorf("a learner was given leadership: %s", out)
	}
	c.Exec(c.Leader(), "INSERT INTO t SELECT generate_series(2101, 2200)")
	c.AwaitEqual(c.without("r5")...)
	if after := c.logs()["r4"]; after.Incarn != before.Incarn {
		t.Errorf("r4 gave leadership up with a database that had to be replaced: %+v, before %+v", after, before)
	}

	c.configure(func(region map[string]any) bool {
		if region["name"] == "r4" {
			delete(region, "kind")
		}
		return region["name"] != "r6"
	}, "r6")
	c.applyMembers("region r6 is removed") // r4, which has caught up, may have its vote already
	c.awaitMembers("r1 voter, r2 voter, r3 voter, r4 voter, r5 witness")
	// Its sidecar, which runs on with its old file, does no harm.
	c.Eventually(30*time.Second, "r6 to tell that it is out", func(context.Context) error {
		if r := c.Region("r6"); r.Healthy || !strings.Contains(r.Health, "was removed from the cluster") {
			return fmt.Errorf("it is %+v", r)
		}
		return nil
	})
	c.KillNow("r6", "")
	c.HandOver("r4")
	c.Exec("r4", "INSERT INTO t SELECT generate_series(2201, 2300)")
	c.AwaitEqual(c.without("r5", "r6")...)

	// Two go at once, the leader among them: the others, who do not know of them any
	// more, elect one of theirs first.
	stay := c.without("r4", "r5", "r6")
	c.configure(func(region map[string]any) bool { return region["name"] != "r4" && region["name"] != "r5" }, "r4", "r5", "r6")
	c.Leader(stay...)
	c.applyMembers("region r4 is removed", "region r5 is removed")
	c.awaitMembers("r1 voter, r2 voter, r3 voter")
	c.KillNow("r4", "")
	c.KillNow("r5", "")
	c.Exec(c.Leader(stay...), "INSERT INTO t SELECT generate_series(2401, 2500)")
	c.AwaitEqual(stay...)
	if n := query[int](c, stay[0], "SELECT count(*)::int FROM t"); n != 2500 {
		t.Errorf("%d of 2500 acknowledged rows are left", n)
	}
}

// awaitMembers waits until the leader sees these regions and kinds. It asks the leader
// only, because another region's database may still be closed if that region led before
// a restart.
func (c *Cluster) awaitMembers(want string) {
	c.t.Helper()
	c.Eventually(30*time.Second, "members "+want, func(context.Context) error {
		if got := query[string](c, c.Leader(), "SELECT string_agg(region || ' ' || kind, ', ' ORDER BY region) FROM quorate.regions"); got != want {
			return errors.New(got)
		}
		return nil
	})
}

// configure edits the list of regions in every region.yaml, except those of the regions
// left out, and restarts all sidecars at once. A region stays on the list if edit
// returns true.
func (c *Cluster) configure(edit func(region map[string]any) bool, leftOut ...string) {
	c.t.Helper()
	for _, name := range c.without(leftOut...) {
		file := c.Region(name).ConfigFile
		text, err := os.ReadFile(file)
		if err != nil {
			c.t.Fatal(err)
		}
		var settings map[string]any
		if err := yaml.Unmarshal(text, &settings); err != nil {
			c.t.Fatal(err)
		}
		settings["regions"] = slices.DeleteFunc(settings["regions"].([]any), func(r any) bool { return !edit(r.(map[string]any)) })
		if text, err = yaml.Marshal(settings); err != nil {
			c.t.Fatal(err)
		}
		if err := os.WriteFile(file, text, 0o644); err != nil {
			c.t.Fatal(err)
		}
		c.KillNow(name, sandbox.Sidecar)
	}
	for _, name := range c.without(leftOut...) {
		c.StartAgain(name)
	}
}

// applyMembers runs paxosctl member apply when all regions can answer. The command must
// report these changes.
func (c *Cluster) applyMembers(changes ...string) {
	c.t.Helper()
	mustHold(c.t, "paxosctl member apply", c.Command("member", "apply"), changes...)
	c.Eventually(30*time.Second, "nothing more to change", func(context.Context) error {
		if out := c.ctl("member", "apply", "--dry-run"); !strings.Contains(out, "nothing to change") {
			return errors.New(out)
		}
		return nil
	})
}
