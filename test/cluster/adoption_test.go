package cluster

import (
	"context"
	"fmt"
	"os"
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

// TestNoDatabaseIsSound takes the replication slots from all regions at once, in ever worse circumstances. No acknowledged
// row may be lost, in the first database or in a further one.
func TestNoDatabaseIsSound(t *testing.T) {
	c := Start(t, Options{Regions: 3, AllowCopies: true})
	shop := c.InFurther("shop")
	both, rows := []*Cluster{c, shop}, 0
	for _, in := range both {
		in.Exec(c.Leader(), "CREATE TABLE orders (id serial PRIMARY KEY, note text)", "CREATE TABLE keyless (n int)")
	}
	// writes adds a row, and finds each earlier one once in all regions.
	writes := func(regions ...string) {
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
	adoptions := func() (n int) {
		for _, region := range c.Names {
			n += c.logged(region, "this database is now the cluster's")
		}
		return n
	}
	writes(c.Names...)

	// Followers have written nothing, so they only need new slots. The former leader is seeded.
	c.awaitIntact(c.Names...)
	former := c.Leader()
	c.dropAllSlots(c.Names...)
	c.startAll(c.Names...)
	c.Leader(c.without(former)...)
	follows(c, former)
	writes(c.Names...)
	for _, region := range c.without(former) {
		if c.logged(region, "database does not match the log") > 0 || adoptions() > 0 {
			t.Fatalf("follower %s has lost its database", region)
		}
	}

	// The followers' servers are restarted too, and one region stays away at first. Only the leader's database is known to be complete.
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
	if adoptions() > 0 {
		t.Fatalf("a database was adopted while %s was silent", absent)
	}
	c.StartAgain(absent)
	c.Eventually(2*time.Minute, "an adoption, and a leader", func(context.Context) error {
		if adoptions() != 1 || !slices.ContainsFunc(c.Names, func(region string) bool { return c.Region(region).Writable }) {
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

	// All servers are restarted, so any may have been restored. HEALTH has the command.
	holder = c.Leader()
	c.dropAllSlots(c.Names...)
	for _, region := range c.Names {
		c.KillNow(region, sandbox.Postgres)
	}
	c.startAll(c.Names...)
	fix := c.fixInDoctor(holder, health.NoSoundDatabase, "no region")
	// A follower replays the rest of the log, so it lacks nothing even if it was restored. Nor does a leader whose
	// position of replay has passed its own commits.
	best, ok := strings.CutPrefix(fix[strings.LastIndex(fix, " --"):], " --from-database ")
	if !strings.HasPrefix(fix, "paxosctl recover plan ") || !ok {
		t.Fatalf("the fix is %q", fix)
	}
	if _, plan := c.planWith("--from-database", holder); len(plan.Choices) != 3 || len(plan.Choices[0].Risks) > 0 {
		t.Errorf("the plan for the last leader prefers %s, among %+v", plan.Best, plan.Choices)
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
	c.StartAgain(missing)
	for _, region := range c.without(c.Leader()) {
		follows(c, region)
	}
	writes(c.Names...)
	c.refusedWith(t, "takes writes", "recover", "plan", "--from-database", holder)
	c.AwaitEqual()
}
