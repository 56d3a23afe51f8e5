package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"quorate/deploy/sandbox"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/health"
)

// dropAllSlots kills the sidecars of regions, and drops all replication slots there, as a job against inactive slots does.
func (c *Cluster) dropAllSlots(regions ...string) {
	c.t.Helper()
	for _, region := range regions {
		c.KillNow(region, sandbox.Sidecar)
	}
	for _, region := range regions {
		c.Eventually(time.Minute, "the slots of "+region+" dropped", func(ctx context.Context) error {
			_, err := queryIn[int](ctx, c.maintenanceDSN(region), "SELECT count(pg_drop_replication_slot(slot_name)) FROM pg_replication_slots")
			return err
		})
	}
}

func (c *Cluster) startAll(regions ...string) {
	c.t.Helper()
	for _, region := range regions {
		c.StartAgain(region)
	}
}

// awaitIntact returns when each region has recorded that its present database is intact in the present run of its server.
func (c *Cluster) awaitIntact(regions ...string) {
	c.t.Helper()
	for _, region := range regions {
		c.Eventually(time.Minute, region+" knows its database", func(context.Context) error {
			dir := filepath.Join(c.Dir, region, "quorate")
			text, err := os.ReadFile(filepath.Join(dir, "identity.json"))
			_, led := os.Stat(filepath.Join(dir, "has-led"))
			if r := c.Region(region); err == nil && (!strings.Contains(string(text), `"intact"`) || (led == nil) != r.Writable) {
				err = fmt.Errorf("it is %s", r.State)
			}
			return err
		})
	}
}

// baseBackup takes a physical backup of a region's server. restore puts it back while the server is down, as a backup tool does.
func (c *Cluster) baseBackup(region string) (restore func()) {
	c.t.Helper()
	data, copied := c.Region(region).DataDirs["postgres"], filepath.Join(c.Dir, "base-backup")
	run := func(program string, args ...string) {
		c.t.Helper()
		if out, err := exec.CommandContext(c.t.Context(), program, args...).CombinedOutput(); err != nil {
			c.t.Fatalf("%s: %v\n%s", program, err, out)
		}
	}
	programs := query[string](c, region, "SELECT setting FROM pg_config WHERE name = 'BINDIR'")
	run(filepath.Join(programs, "pg_basebackup"), "--pgdata", copied, "--checkpoint=fast", "--no-sync", "--no-manifest", "--dbname", c.DSN(region))
	if err := errors.Join(appendTo(filepath.Join(copied, "recovery.signal"), ""), appendTo(filepath.Join(copied, autoFile), "restore_command = 'false'\n")); err != nil {
		c.t.Fatal(err)
	}
	run("chown", "-R", "--reference", data, copied)
	return func() {
		if err := os.RemoveAll(data); err != nil {
			c.t.Fatal(err)
		}
		run("mv", copied, data)
	}
}

// knockAsSuperuser commits in a region whenever its server lets a superuser in, as it does for the sidecar's own sessions.
func (c *Cluster) knockAsSuperuser(region string) (stop func()) {
	ctx, cancel := context.WithCancel(c.t.Context())
	dsn := c.DSN(region)
	var knocking sync.WaitGroup
	knocking.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(50 * time.Millisecond) {
			_, _ = queryIn[int](ctx, dsn, "INSERT INTO orders (note) VALUES ('knocked') RETURNING id") // most attempts are refused
		}
	})
	knocking.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(10 * time.Millisecond) {
			_, _ = queryIn[int](ctx, dsn, "CREATE TEMPORARY TABLE knocked ()") // no fence refuses it, and its commit waits
		}
	})
	return func() { cancel(); knocking.Wait() }
}

// startWithOrders starts a cluster with equal tables in the first database and in a further one. writes adds a row to both, and
// finds each earlier one once in the given regions.
func startWithOrders(t *testing.T) (c *Cluster, both []*Cluster, writes func(regions ...string)) {
	c = Start(t, Options{Regions: 3, AllowCopies: true})
	shop := c.InFurther("shop")
	both, rows := []*Cluster{c, shop}, 0
	for _, in := range both {
		in.Exec(c.Leader(), "CREATE TABLE orders (id serial PRIMARY KEY, note text)", "CREATE TABLE keyless (n int)")
	}
	writes = func(regions ...string) {
		t.Helper()
		rows++
		leader := c.Leader(regions...)
		for _, in := range both {
			in.Exec(leader, "WITH o AS (INSERT INTO orders DEFAULT VALUES) INSERT INTO keyless VALUES (1)")
		}
		for _, database := range []string{"app", "shop"} {
			c.awaitIn(database, "SELECT (SELECT count(*) FROM orders WHERE note IS NULL) || ' ' || count(*) FROM keyless", fmt.Sprint(rows, " ", rows), regions...)
		}
	}
	writes(c.Names...)
	return c, both, writes
}

// adoptions counts how often a region's database has become the cluster's.
func (c *Cluster) adoptions() (n int) {
	for _, region := range c.Names {
		n += c.logged(region, "this database is now the cluster's")
	}
	return n
}

// TestEverySlotIsDropped takes the replication slots from all regions at once, while their servers run on. No acknowledged
// row may be lost, in the first database or in a further one.
func TestEverySlotIsDropped(t *testing.T) {
	c, _, writes := startWithOrders(t)

	// Followers have written nothing, so they only need new slots. The former leader is seeded.
	c.awaitIntact(c.Names...)
	former := c.Leader()
	c.dropAllSlots(c.Names...)
	c.startAll(c.Names...)
	c.Leader(c.without(former)...)
	follows(c, former)
	writes(c.Names...)
	for _, region := range c.without(former) {
		if c.logged(region, "database does not match the log") > 0 || c.adoptions() > 0 {
			t.Fatalf("follower %s has lost its database", region)
		}
	}
	c.AwaitEqual()
}

// TestNoDatabaseIsSound takes the replication slots from all regions at once, and restarts ever more of their servers. No acknowledged
// row may be lost, in the first database or in a further one.
func TestNoDatabaseIsSound(t *testing.T) {
	c, both, writes := startWithOrders(t)

	// The followers' servers are restarted, and one region stays away at first. Only the leader's database is known to be complete.
	c.awaitIntact(c.Names...)
	holder := c.Leader()
	present, absent := c.without(holder)[0], c.without(holder)[1]
	c.dropAllSlots(c.Names...)
	unlogged := query[string](c, holder, `WITH kept AS (INSERT INTO orders (note) SELECT 'in no log' FROM set_config('synchronous_commit', 'local', false) RETURNING 1)
		SELECT quorate.transaction_id() FROM kept`)
	c.KillNow(present, sandbox.Postgres)
	c.KillNow(absent, sandbox.Postgres)
	stopKnocking := c.knockAsSuperuser(holder)
	c.startAll(holder, present)
	c.fixInDoctor(holder, health.NoSoundDatabase, absent+" does not answer")
	if c.adoptions() > 0 {
		t.Fatalf("a database was adopted while %s was silent", absent)
	}
	c.StartAgain(absent)
	c.Eventually(2*time.Minute, "an adoption, and a leader", func(context.Context) error {
		if c.adoptions() != 1 || !slices.ContainsFunc(c.Names, func(region string) bool { return c.Region(region).Writable }) {
			return fmt.Errorf("%s: %s", holder, c.Region(holder).Health)
		}
		return nil
	})
	stopKnocking()
	if c.Region(present).State == admin.StateSeeding && c.Region(absent).State == admin.StateSeeding {
		t.Errorf("%s takes writes although only it has the adopted rows", holder)
	}
	writes(c.Names...)
	c.awaitOutcome(present, unlogged, "unknown")
	c.awaitNote(present, health.Adopted, "adopted the database of "+holder)
	if acts := c.ctl("history"); !strings.Contains(acts, "automatic adoption of the database of "+holder) {
		t.Errorf("the history lacks the adoption:\n%s", acts)
	}
	c.awaitIn("app", "SELECT count(*) FROM orders WHERE note = 'in no log'", "1", c.Names...)
	c.awaitVotes()

	// All servers are restarted, and the leader's comes back from a backup. HEALTH has the command.
	holder = c.Leader()
	restore := c.baseBackup(holder)
	writes(c.Names...)
	c.dropAllSlots(c.Names...)
	for _, region := range c.Names {
		c.KillNow(region, sandbox.Postgres)
	}
	restore()
	c.startAll(append(c.without(holder), holder)...)
	fix := c.fixInDoctor(holder, health.NoSoundDatabase, "no region")
	// A follower replays the rest of the log, so it lacks nothing even if it was restored.
	_, best, _ := strings.Cut(fix, " --from-database ")
	if !strings.HasPrefix(fix, "paxosctl recover plan ") || !slices.Contains(c.without(holder), best) {
		t.Fatalf("the fix is %q, and the restored %s has led last", fix, holder)
	}
	_, plan := c.planWith("--from-database", holder)
	if len(plan.Choices) != 3 || plan.Best == holder || plan.Loss() == "" || plan.Choices[2].Region != holder || plan.Choices[2].Skipped < uint64(len(both)) {
		t.Errorf("the plan for %s, which lacks a commit in each database, loses %q and prefers %s among %#v", holder, plan.Loss(), plan.Best, plan.Choices)
	}
	file, plan := c.planWith("--from-database", best)
	if plan.Loss() != "" {
		t.Errorf("the advised plan loses something: %s", plan.Loss())
	}
	// The third region misses this adoption.
	missing := c.other(holder, best)
	c.KillNow(missing, sandbox.Sidecar)
	stopKnocking = c.knockAsSuperuser(best)
	c.ctl("recover", "apply", file)
	stopKnocking()
	writes(holder, best)
	c.StartAgain(missing)
	for _, region := range c.without(c.Leader()) {
		follows(c, region)
	}
	writes(c.Names...)
	c.refusedWith(t, "takes writes", "recover", "plan", "--from-database", holder)
	c.AwaitEqual()
}
