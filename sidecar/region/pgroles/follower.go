package pgroles

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"maps"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/globals"
	"quorate/replication/pgsession"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/sidecar/status/replaystop"
)

const (
	// compareEvery is the interval between comparisons. Only what two in a row have seen is
	// set back, because replay may repeat a command a moment before the State that goes
	// with it.
	compareEvery = 3 * time.Second
	// retryEvery is how often a follower retries what it could not apply.
	retryEvery = 30 * time.Second
)

// Images are the images that were loaded into this region's server.
type Images interface {
	// BroughtRoles lists the roles that they have brought.
	BroughtRoles() ([]string, error)
}

// FollowerConfig is what a Follower needs from one connection of the region to its server.
type FollowerConfig struct {
	Incarnation paxosgroup.Incarnation // of the database
	Server      *pgserver.Server
	Reopener    *pgserver.Reopener
	Session     **pgx.Conn // Run replaces it if it is lost, and the caller closes it
	Images      Images
	Stoppages   *replaystop.History
}

// Follower gives this region's server the roles and settings of the leader of main.
type Follower struct {
	*shared
	carried     *Carried
	incarnation paxosgroup.Incarnation
	server      *pgserver.Server
	reopener    *pgserver.Reopener
	session     **pgx.Conn
	images      Images
	stoppages   *replaystop.History
}

// NewFollower returns the Follower of a connection, and starts nothing.
func NewFollower(carried *Carried, from FollowerConfig) *Follower {
	return &Follower{
		shared: carried.shared, carried: carried, incarnation: from.Incarnation, server: from.Server, reopener: from.Reopener,
		session: from.Session, images: from.Images, stoppages: from.Stoppages,
	}
}

// comparisons is what compare remembers.
type comparisons struct {
	compared, tried time.Time
	refused         bool                    // it is known that something must be set back
	current         int64                   // the mark that was seen last
	saved           *catalog.AppliedGlobals // what was last written to data_dir
}

// Run keeps roles and settings equal to the leader's while this region does not lead
// main.
func (f *Follower) Run(ctx context.Context) error {
	if err := f.recall(ctx); err != nil {
		return endOf(ctx, err)
	}
	var last comparisons
	// After seeding, roles that the image lacks are recorded, and no State may come to drop them.
	recorded, err := catalog.ReplicatedRoles(ctx, *f.session)
	if err != nil {
		return endOf(ctx, err)
	}
	f.mu.Lock()
	if f.carried.applied != nil && f.cfg.ReplicateRoles {
		last.refused = f.carried.hasBeyondLeader(recorded)
	}
	f.mu.Unlock()
	for {
		idle, cancel := f.server.Gauge.Pause(ctx, lookEvery)
		_ = f.mu.Await(idle, func() bool { return f.carried.refused }) // or the next comparison is due
		cancel()
		f.mu.Lock()
		leads, settled := f.main.Writable(), f.main.Settled()
		last.refused, f.carried.refused = (last.refused || f.carried.refused) && !leads, false
		f.mu.Unlock()
		if ctx.Err() != nil {
			return nil
		}
		if err := f.reopener.Renew(ctx, f.session, purpose.Globals, nil); err != nil {
			return endOf(ctx, err)
		}
		if leads && last.saved != pgserver.RolesOfLeader {
			if err := pgserver.SaveRoles(f.cfg, pgserver.RolesOfLeader); err != nil {
				f.log.Warn("cannot note that this region leads: if it is re-seeded, roles that were never acknowledged may stay", "err", err)
			}
			last.saved = pgserver.RolesOfLeader
		}
		if leads || last.refused && !settled {
			continue
		}
		if err := f.compare(ctx, &last); err != nil && !pgsession.Lost(err) {
			return endOf(ctx, err)
		}
	}
}

// compare compares roles and settings, when that is due, with what the leader has
// sent. It sets back what was changed here, and retries what could not be applied.
func (f *Follower) compare(ctx context.Context, last *comparisons) error {
	f.mu.Lock()
	applied, failed, loading := f.carried.applied, len(f.carried.problems) > 0, f.carried.loading
	f.mu.Unlock()
	if applied == nil || applied == last.saved && time.Since(last.compared) < compareEvery && !last.refused {
		return nil
	}
	recorded, current, err := catalog.GlobalsMarks(ctx, *f.session)
	if err != nil {
		return err
	}
	if recorded != applied.Mark { // replay has not committed it yet
		return nil
	}
	if applied != last.saved {
		if err := pgserver.SaveRoles(f.cfg, applied); err != nil {
			f.log.Warn("cannot save the leader's roles and settings: changes made while no sidecar runs may not be noticed", "err", err)
		}
		last.saved = applied
	}
	if (loading || time.Since(last.compared) < compareEvery) && !last.refused {
		return nil
	}
	last.compared = time.Now()
	changed := current != recorded && current == last.current || last.refused
	last.current, last.refused = current, false
	if !changed && !(failed && time.Since(last.tried) > retryEvery) {
		return nil
	}
	last.tried = time.Now()
	return f.applyAgain(ctx)
}

// Apply applies the roles and settings of another region's leader to this
// server. Replay calls it with its own session.
func (f *Follower) Apply(ctx context.Context, conn *pgx.Conn, content []byte) error {
	want, err := globals.Decode(content)
	if err != nil {
		return err
	}
	want.WithoutRoles = want.WithoutRoles || !f.cfg.ReplicateRoles
	return f.applyState(ctx, conn, want)
}

// applyAgain applies the last state once more, between two batches of replay.
func (f *Follower) applyAgain(ctx context.Context) error {
	if err := f.main.LockApplying(ctx); err != nil {
		return err
	}
	defer f.main.UnlockApplying()
	f.mu.Lock()
	applied, due := f.carried.applied, f.main.Settled() && f.main.Proposing().IsZero()
	f.mu.Unlock()
	if !due || applied == nil {
		return nil
	}
	err := pgx.BeginFunc(ctx, *f.session, func(tx pgx.Tx) error { return f.applyState(ctx, tx, applied.State) })
	if err != nil {
		f.log.Warn("cannot apply the leader's roles and settings, retrying", "err", err)
		return nil
	}
	f.rolesAreSetBack()
	return nil
}

func (f *Follower) applyState(ctx context.Context, conn globals.Conn, want globals.State) error {
	f.mu.Lock()
	before, loading := f.carried.applied, f.carried.loading
	f.mu.Unlock()
	var brought []string
	if loading { // if the list cannot be read, the load fails before it brings a role
		brought, _ = f.images.BroughtRoles()
	}
	var unreadable error
	if before == nil { // a file that a crash has left out of date still says which roles are the server's own
		if saved, err := pgserver.LoadRoles(f.cfg); err == nil {
			before = &saved
		} else if !errors.Is(err, fs.ErrNotExist) {
			unreadable = err
		}
	}
	var err error
	if want.Takes, err = f.server.TakenTopics(ctx, conn); err != nil {
		return err
	}
	applied, outcome, err := catalog.ApplyGlobals(ctx, conn, want, before, true, brought...)
	if err != nil {
		return err
	}
	if unreadable != nil && !want.WithoutRoles {
		f.doubtRoles(applied, unreadable)
	}
	leader := cmp.Or(f.main.Leader(), "LEADER")
	f.mu.Lock()
	news := !slices.Equal(outcome.Problems, f.carried.problems)
	f.carried.applied, f.carried.problems = &applied, outcome.Problems
	if len(outcome.Stray) > 0 {
		f.carried.stray.add(outcome.Stray)
	}
	f.mu.Unlock()
	if !news && len(outcome.Problems) > 0 {
		return nil
	}
	for _, object := range outcome.Stray {
		f.log.Warn("role or setting was changed in this region alone, setting it back to the leader's: run the command where main is led", "object", object, "leader", leader)
	}
	for _, p := range outcome.Problems {
		f.log.Warn("cannot apply a role or setting of the leader, retrying", "object", p.What, "err", p.Why)
	}
	return nil
}

// doubtRoles reports the roles that the leader lacks, after a state was applied without roles.json. Nothing else
// tells a stray role from one of the server's own. So none is dropped, and to stop replay would not help.
func (f *Follower) doubtRoles(applied catalog.AppliedGlobals, why error) {
	leaders, _ := applied.State.Names()
	names := slices.DeleteFunc(slices.Sorted(maps.Values(applied.Roles)), func(role string) bool { return slices.Contains(leaders, role) })
	if len(names) == 0 {
		return
	}
	f.log.Warn("cannot read roles.json, so roles that the leader lacks now count as this server's own: drop those that were created here by mistake", "roles", names, "err", why)
	f.mu.Update(func() { f.carried.doubted = doubtedRoles{names, time.Now()} })
}

// recall reads what was applied last, before the sidecar started or the database was
// replaced.
func (f *Follower) recall(ctx context.Context) error {
	recorded, _, err := catalog.GlobalsMarks(ctx, *f.session)
	if err != nil {
		return err
	}
	f.mu.Lock()
	known := f.carried.applied
	f.mu.Unlock()
	if known != nil && known.Mark == recorded {
		return nil
	}
	saved, err := pgserver.LoadRoles(f.cfg)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		f.log.Warn("cannot read the leader's roles and settings: what was changed here alone is noticed after their next change", "err", err)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.carried.applied != known { // replay has applied another one by now
		return nil
	}
	f.carried.applied = nil
	if err == nil && saved.Mark == recorded {
		f.carried.applied = &saved
	}
	return nil
}
