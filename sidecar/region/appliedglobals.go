package region

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/replication/globals"
	"quorate/replication/pgsession"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/postgres/pgserver/purpose"
)

// PostgreSQL fires no event trigger for commands on roles and settings. So a region that
// does not lead main cannot refuse them: it ends the session before COMMIT returns, see
// globals.go. It compares its roles with what the leader of main sent last, and sets them back.

const (
	// globalsCompared is the interval between comparisons. Only what two in a row have seen is
	// set back, because replay may repeat a command a moment before the State that goes
	// with it.
	globalsCompared = 3 * time.Second
	// globalsRetry is how often a follower retries what it could not apply.
	globalsRetry = 30 * time.Second
	// strayTold is how long HEALTH mentions what was set back.
	strayTold = 10 * time.Minute
	// strayNamed is how many objects it names.
	strayNamed = 3
)

// carriedGlobals is what a region knows about replicated roles and settings. The monitor
// guards its fields.
type carriedGlobals struct {
	refused  bool                    // a session was ended because it had changed them here: they must be set back
	draining bool                    // the fence is closed for a hand-over or about to open again, and changes are still sent
	loading  bool                    // an image is loaded beside the database, and has brought roles that replay may not have reached
	sending  bool                    // a state is being sent
	sentTo   entry.LSN               // behind the last one that was
	walPage  uint64                  // the size of the WAL's pages; 0: not known yet, or the WAL is not understood
	applied  *catalog.AppliedGlobals // the last state that was applied here; nil: not known, or this region leads main
	problems []globals.Problem
	stray    strayGlobals
	doubted  doubtedRoles
}

// String describes what could not be applied; it is empty if everything was.
func (c *carriedGlobals) String() string {
	if len(c.problems) == 0 {
		return ""
	}
	more := ""
	if n := len(c.problems) - 1; n > 0 {
		more = fmt.Sprintf(", and %d more", n)
	}
	return fmt.Sprintf("some roles or settings differ from the leader's, retrying: %s%s", c.problems[0], more)
}

// strayGlobals are roles and settings that were changed in this region alone.
type strayGlobals struct {
	objects []string
	seen    time.Time
}

// describe names them, and the region that leads main at present.
func (s *strayGlobals) describe(leader string) string {
	if len(s.objects) == 0 || time.Since(s.seen) > strayTold {
		return ""
	}
	return fmt.Sprintf("roles or settings were changed in this region alone, and are set back to the leader's: %s. Run such commands in region %s, which leads main",
		someOf(s.objects), leader)
}

// add adds what was seen now.
func (s *strayGlobals) add(objects []string) {
	if time.Since(s.seen) > strayTold {
		s.objects = nil
	}
	s.objects = append(slices.DeleteFunc(s.objects, func(o string) bool { return slices.Contains(objects, o) }), objects...)
	s.seen = time.Now()
}

// doubtedRoles are roles that the leader lacks, and that stay only because roles.json could not be read.
type doubtedRoles struct {
	names []string
	seen  time.Time
}

func (d *doubtedRoles) String() string {
	if len(d.names) == 0 || time.Since(d.seen) > strayTold {
		return ""
	}
	return "roles.json was unreadable, so these roles, which the leader lacks, now count as this server's own: " + someOf(d.names) +
		". Drop those that were created here by mistake"
}

// someOf names the first objects, and counts the others.
func someOf(objects []string) string {
	if n := len(objects) - strayNamed; n > 0 {
		return fmt.Sprintf("%s, and %d more", strings.Join(objects[:strayNamed], ", "), n)
	}
	return strings.Join(objects, ", ")
}

// globalsFollower is what followGlobals remembers.
type globalsFollower struct {
	compared, tried time.Time
	refused         bool                    // it is known that something must be set back
	current         int64                   // the mark that was seen last
	saved           *catalog.AppliedGlobals // what was last written to data_dir
}

// keepGlobals keeps roles and settings equal to the leader's while this region does not lead
// main.
func (c *connection) keepGlobals(ctx context.Context) error {
	if err := c.recallGlobals(ctx); err != nil {
		return endOf(ctx, err)
	}
	var f globalsFollower
	// After seeding, roles that the image lacks are recorded, and no State may come to drop them.
	recorded, err := catalog.ReplicatedRoles(ctx, c.globals)
	if err != nil {
		return endOf(ctx, err)
	}
	c.mu.Lock()
	if c.region.carried.applied != nil && c.cfg.ReplicateRoles {
		f.refused = c.region.carried.hasBeyondLeader(recorded)
	}
	c.mu.Unlock()
	for {
		idle, cancel := c.server.Gauge.Pause(ctx, globalsEvery)
		_ = c.mu.Await(idle, func() bool { return c.region.carried.refused }) // or the next comparison is due
		cancel()
		c.mu.Lock()
		leads, settled := c.main.Writable(), c.main.Settled()
		f.refused, c.region.carried.refused = (f.refused || c.region.carried.refused) && !leads, false
		c.mu.Unlock()
		if ctx.Err() != nil {
			return nil
		}
		if err := c.reopener.Renew(ctx, &c.globals, purpose.Globals, nil); err != nil {
			return endOf(ctx, err)
		}
		if leads && f.saved != pgserver.RolesOfLeader {
			if err := pgserver.SaveRoles(c.cfg, pgserver.RolesOfLeader); err != nil {
				c.log.Warn("cannot note that this region leads: if it is re-seeded, roles that were never acknowledged may stay", "err", err)
			}
			f.saved = pgserver.RolesOfLeader
		}
		if leads || f.refused && !settled {
			continue
		}
		if err := c.followGlobals(ctx, &f); err != nil && !pgsession.Lost(err) {
			return endOf(ctx, err)
		}
	}
}

// followGlobals compares roles and settings, when that is due, with what the leader has
// sent. It sets back what was changed here, and retries what could not be applied.
func (c *connection) followGlobals(ctx context.Context, f *globalsFollower) error {
	c.mu.Lock()
	applied, failed, loading := c.region.carried.applied, len(c.region.carried.problems) > 0, c.region.carried.loading
	c.mu.Unlock()
	if applied == nil || applied == f.saved && time.Since(f.compared) < globalsCompared && !f.refused {
		return nil
	}
	recorded, current, err := catalog.GlobalsMarks(ctx, c.globals)
	if err != nil {
		return err
	}
	if recorded != applied.Mark { // replay has not committed it yet
		return nil
	}
	if applied != f.saved {
		if err := pgserver.SaveRoles(c.cfg, applied); err != nil {
			c.log.Warn("cannot save the leader's roles and settings: changes made while no sidecar runs may not be noticed", "err", err)
		}
		f.saved = applied
	}
	if (loading || time.Since(f.compared) < globalsCompared) && !f.refused {
		return nil
	}
	f.compared = time.Now()
	changed := current != recorded && current == f.current || f.refused
	f.current, f.refused = current, false
	if !changed && !(failed && time.Since(f.tried) > globalsRetry) {
		return nil
	}
	f.tried = time.Now()
	return c.applyGlobalsAgain(ctx)
}

// applyGlobals applies the roles and settings of another region's leader to this
// server.
func (c *connection) applyGlobals(ctx context.Context, conn *pgx.Conn, content []byte) error {
	want, err := globals.Decode(content)
	if err != nil {
		return err
	}
	want.WithoutRoles = want.WithoutRoles || !c.cfg.ReplicateRoles
	return c.applyState(ctx, conn, want)
}

// applyGlobalsAgain applies the last state once more, between two batches of replay.
func (c *connection) applyGlobalsAgain(ctx context.Context) error {
	if err := c.main.LockApplying(ctx); err != nil {
		return err
	}
	defer c.main.UnlockApplying()
	c.mu.Lock()
	applied, due := c.region.carried.applied, c.main.Settled() && c.main.Proposing().IsZero()
	c.mu.Unlock()
	if !due || applied == nil {
		return nil
	}
	err := pgx.BeginFunc(ctx, c.globals, func(tx pgx.Tx) error { return c.applyState(ctx, tx, applied.State) })
	if err != nil {
		c.log.Warn("cannot apply the leader's roles and settings, retrying", "err", err)
		return nil
	}
	c.rolesAreSetBack()
	return nil
}

func (c *connection) applyState(ctx context.Context, conn globals.Conn, want globals.State) error {
	c.mu.Lock()
	before, loading := c.region.carried.applied, c.region.carried.loading
	c.mu.Unlock()
	var brought []string
	if loading { // if the list cannot be read, the load fails before it brings a role
		brought, _ = c.region.seeder(c.server, c.member).BroughtRoles()
	}
	var unreadable error
	if before == nil { // a file that a crash has left out of date still says which roles are the server's own
		if saved, err := pgserver.LoadRoles(c.cfg); err == nil {
			before = &saved
		} else if !errors.Is(err, fs.ErrNotExist) {
			unreadable = err
		}
	}
	var err error
	if want.Takes, err = c.server.TakenTopics(ctx, conn); err != nil {
		return err
	}
	applied, outcome, err := catalog.ApplyGlobals(ctx, conn, want, before, true, brought...)
	if err != nil {
		return err
	}
	if unreadable != nil && !want.WithoutRoles {
		c.doubtRoles(applied, unreadable)
	}
	leader := cmp.Or(c.main.Leader(), "LEADER")
	c.mu.Lock()
	news := !slices.Equal(outcome.Problems, c.region.carried.problems)
	c.region.carried.applied, c.region.carried.problems = &applied, outcome.Problems
	if len(outcome.Stray) > 0 {
		c.region.carried.stray.add(outcome.Stray)
	}
	c.mu.Unlock()
	if !news && len(outcome.Problems) > 0 {
		return nil
	}
	for _, object := range outcome.Stray {
		c.log.Warn("role or setting was changed in this region alone, setting it back to the leader's: run the command where main is led", "object", object, "leader", leader)
	}
	for _, p := range outcome.Problems {
		c.log.Warn("cannot apply a role or setting of the leader, retrying", "object", p.What, "err", p.Why)
	}
	return nil
}

// doubtRoles reports the roles that the leader lacks, after a state was applied without roles.json. Nothing else
// tells a stray role from one of the server's own. So none is dropped, and to stop replay would not help.
func (c *connection) doubtRoles(applied catalog.AppliedGlobals, why error) {
	leaders, _ := applied.State.Names()
	names := slices.DeleteFunc(slices.Sorted(maps.Values(applied.Roles)), func(role string) bool { return slices.Contains(leaders, role) })
	if len(names) == 0 {
		return
	}
	c.log.Warn("cannot read roles.json, so roles that the leader lacks now count as this server's own: drop those that were created here by mistake", "roles", names, "err", why)
	c.mu.Update(func() { c.region.carried.doubted = doubtedRoles{names, time.Now()} })
}

// recallGlobals reads what was applied last, before the sidecar started or the database was
// replaced.
func (c *connection) recallGlobals(ctx context.Context) error {
	recorded, _, err := catalog.GlobalsMarks(ctx, c.globals)
	if err != nil {
		return err
	}
	c.mu.Lock()
	last := c.region.carried.applied
	c.mu.Unlock()
	if last != nil && last.Mark == recorded {
		return nil
	}
	saved, err := pgserver.LoadRoles(c.cfg)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		c.log.Warn("cannot read the leader's roles and settings: what was changed here alone is noticed after their next change", "err", err)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.region.carried.applied != last { // replay has applied another one by now
		return nil
	}
	c.region.carried.applied = nil
	if err == nil && saved.Mark == recorded {
		c.region.carried.applied = &saved
	}
	return nil
}
