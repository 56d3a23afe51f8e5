package region

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/sidecar/cluster"
	"quorate/sidecar/cluster/role"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/shard"
	"quorate/sidecar/shard/database"
	"quorate/sidecar/shard/seeding"
	"quorate/sidecar/status/health"
	"quorate/sidecar/status/outage"
	"quorate/tick"
)

// incarnation is one incarnation of this region's databases. The zero value stands for one
// that no session has checked yet.
type incarnation struct {
	further     []catalog.Database // the further databases that the last connection had
	incarnation paxosgroup.Incarnation
	blockedBy   map[*shard.Shard]bool // the database is closed to clients until these shards are settled
	synchronous bool                  // a test commit was seen to wait for the sidecar
	led         bool                  // the last session took writes
	seedAsked   bool                  // an operator asked for re-seeding
	lowLevel    int                   // the log level that only this database had, so that it needs a copy; 0: none
	seedFailed  string                // why the last attempt to load an image failed; empty: it did not
	divergent   string                // why this database must be replaced or repaired; empty: it need not be
	section     health.Section        // explains divergent; empty: the usual section
	defect      role.Defect
	rewindable  bool // the only fault is commits that were not chosen
}

// markDefect notes that this database differs from the log. From now on no log, here or in another
// region, is truncated because this database holds the entries. role.FateOf says what becomes of it.
// The caller holds mu.
func (r *Region) markDefect(defect role.Defect, why string) {
	r.database.rewindable, r.database.defect = false, max(r.database.defect, defect)
	for _, s := range r.shards.Running() {
		s.ForgetDurable()
	}
	if r.database.divergent == "" {
		r.database.divergent = why
		r.log.Error("database does not match the log: repairing it, or replacing it by a copy of another region", "reason", why)
		r.mu.WakeWatchers()
	}
}

// markForReseed is markDefect for a database that may lack effective commits.
func (r *Region) markForReseed(why string) { r.markDefect(role.Shortfall, why) }

// MarkForRepair is markDefect for a database whose only fault is commits that belong to no term:
// these can be undone. The caller holds mu.
func (r *Region) MarkForRepair(why string) {
	if r.database.divergent != "" {
		r.database.defect = max(r.database.defect, role.Void)
		return
	}
	r.markDefect(role.Void, why)
	r.database.rewindable = true
}

// defectOf returns the defect that a pgserver.ErrReplace stands for.
func defectOf(err error) role.Defect {
	if pgserver.SlotLost(err) {
		return role.Surplus
	}
	return role.Shortfall
}

// Incarnation implements shard.Database.
func (r *Region) Incarnation() paxosgroup.Incarnation { return r.database.incarnation }

// Synchronous implements shard.Database.
func (r *Region) Synchronous() bool { return r.database.synchronous }

// Divergence implements shard.Database.
func (r *Region) Divergence() string { return r.database.divergent }

// ReplayResumed implements shard.Database.
func (r *Region) ReplayResumed() {
	if !r.database.seedAsked && r.database.lowLevel == 0 {
		r.database.seedFailed = ""
	}
}

// runIncarnations runs this region's database, one incarnation after the other.
func (r *Region) runIncarnations(ctx context.Context, db *pgserver.Server, member *cluster.Member) error {
	db.HurryFor(r.health)
	var breaking sync.WaitGroup // runs also while a deadlock keeps the sidecar from connecting
	defer breaking.Wait()
	breaking.Go(func() { db.BreakDeadlocks(ctx, r.noteBlockers) })
	breaking.Go(func() { r.watchStanding(ctx, member) })
	for ctx.Err() == nil {
		inc, err := r.setUpDatabase(ctx, db, member)
		if err == nil {
			err = r.runIncarnation(ctx, db, member, inc)
			if err := r.closeIfAjar(db); err != nil {
				r.log.Warn("cannot close the database to clients again", "err", err)
			}
		}
		// The next incarnation starts with nothing proposed in the current term.
		for _, s := range r.shards.All() {
			s.Group().SetElectable(false)
		}
		why := shard.ShuttingDown
		if ctx.Err() == nil && err != nil {
			why = shard.OutOfService(err)
		}
		for _, s := range r.shards.All() {
			s.Group().Resign(why)
		}
		if ctx.Err() != nil {
			return nil
		}
		if ready, ok := errors.AsType[*replacement](err); ok {
			err = r.exchange(ctx, db, member, ready)
		}
		if errors.Is(err, pgserver.ErrReplace) {
			err = r.reseed(ctx, db, member)
		}
		if err != nil && ctx.Err() == nil {
			r.fail(err)
			r.makeRoom(ctx, db, err)
			select {
			case <-ctx.Done():
			case <-time.After(500 * time.Millisecond):
			}
		}
	}
	return nil
}

// fail shows an error in HEALTH, and logs it if it is new.
func (r *Region) fail(err error) {
	problem := health.Of(outage.Server(r.cfg.Region, err), cmp.Or(pgserver.LockoutFix(err), health.CheckServer)).In(sectionOf(err))
	st := r.main.Group().Status()
	if down := outage.ServerDown(r.cfg.Region, st.Membership.Votes(st.ID), err); down != "" {
		problem = health.Of(down, outage.StartServer)
	}
	news := false // every attempt finds the same error again
	r.mu.Update(func() {
		news = !slices.Contains(r.health.Set(health.OutOfService, problem), problem)
		r.main.Stop()
		r.health.NoteWrite(err, time.Now())
	})
	if news {
		r.log.Error("this region neither leads nor applies transactions until its database can be used again, retrying", "err", err)
	}
}

// sectionOf returns the runbook's section for an error that keeps the region out of service. It is empty for a
// server that is down, or that refuses the sidecar.
func sectionOf(err error) health.Section {
	_, unfit := errors.AsType[*pgserver.UnfitError](err)
	_, otherStandby := errors.AsType[*catalog.ForeignStandbysError](err)
	switch {
	case errors.Is(err, pgserver.ErrForeignServer):
		return health.ForeignServer
	case unfit || otherStandby:
		return health.ServerNotFit
	}
	return health.SectionOf(err)
}

// crowdedMax is how long the sidecar only ends idle sessions on a server where clients have used
// up max_connections. Other clients may take each place at once.
const crowdedMax = 10 * time.Second

// makeRoom ends sessions of clients if err says that they leave no connection to the sidecar: otherwise the region
// would not come back for as long as they stay, and they would read an ever older state. If ending idle sessions
// does not help, the database is closed to clients until the sidecar has its connections.
func (r *Region) makeRoom(ctx context.Context, db *pgserver.Server, err error) {
	if !pgserver.Crowded(err) {
		r.crowded = time.Time{}
		return
	}
	if r.crowded.IsZero() {
		r.crowded = time.Now()
	}
	ended := 0
	if time.Since(r.crowded) < crowdedMax {
		ended, err = db.MakeRoom(ctx)
	} else if err = db.ShutOut(ctx); err == nil {
		r.log.Warn("ended all sessions of the database, because clients had used up max_connections and the sidecar could not connect")
		r.crowded = time.Time{}
	}
	switch {
	case err != nil && ctx.Err() == nil:
		r.log.Warn("clients have used up max_connections, and the sidecar cannot make room, retrying: end some of their sessions", "err", err)
	case ended > 0:
		r.log.Warn("ended idle sessions, because clients had used up max_connections and the sidecar could not connect", "sessions", ended)
	}
}

// reseed re-seeds this region. If the image is at a slot that the region's log does
// not reach, because the other regions have truncated theirs, the log restarts at the
// image's slot.
func (r *Region) reseed(ctx context.Context, db *pgserver.Server, member *cluster.Member) error {
	// What the database had on disk no longer counts as a copy: it is wrong, or gone.
	r.mu.Update(func() {
		r.doubt.Discard()
		r.main.BeginSeeding()
		r.main.ForgetDurable()
		r.health.Clear(health.OutOfService)
	})
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	if err := database.SpareLocal(ctx, db, r.cfg.DataDir, r.log); err != nil {
		return err
	}
	above, drop := r.shards.ClaimForSeeding(member, func() { cancel(errSeedingOutgrown) })
	defer drop()
	if r.main.Group().NeedsSnapshot() {
		above = r.main.Group().Status().Chosen + 1
	}
	seeder := r.seeder(db, member)
	seeder.Spared = func() bool { return r.spared(member) }
	bases, err := seeder.Seed(ctx, above)
	if err == nil {
		err = r.shards.RestartAll(ctx, member, bases)
	}
	if err != nil {
		return cmp.Or(context.Cause(ctx), err)
	}
	return member.MarkSound()
}

var errSeedingOutgrown = errors.New(
	"seeding is begun again, because the log that follows the image would have filled the disk: if that repeats, give the log a larger disk")

// watchBehind ends an incarnation when the other regions have truncated entries that
// this one still needs, in the log of any shard.
func (r *Region) watchBehind(ctx context.Context) error {
	for tick.Wait(ctx, shard.BehindEvery) == nil {
		for _, s := range r.shards.All() {
			if s.Group().NeedsSnapshot() {
				s.Logger().Warn("region too far behind: the other regions have truncated the entries it needs; re-seeding", "chosen", s.Group().Status().Chosen)
				return fmt.Errorf("%w: the other regions have truncated the entries it needs", pgserver.ErrReplace)
			}
		}
	}
	return nil
}

// discard closes the database to clients, also if there is no disk space to record why, and
// returns an ErrReplace.
func (r *Region) discard(ctx context.Context, db *pgserver.Server, member *cluster.Member, why error) error {
	r.log.Error("database must be re-seeded", "err", why)
	if err := errors.Join(member.MarkReplace(role.Shortfall, why.Error()), db.ShutOut(ctx)); err != nil {
		return err
	}
	return fmt.Errorf("%w: %w", pgserver.ErrReplace, why)
}

// beginWith begins what the shard learns from its log for an incarnation of the database.
func (r *Region) beginWith(ctx context.Context, db *pgserver.Server, member *cluster.Member, s *shard.Shard, inc paxosgroup.Incarnation) error {
	base, err := s.LowestBase()
	if err != nil {
		return err
	}
	id, _ := member.Current()
	if !s.IsMain() {
		id = id.Shard(s.Name()).Identity()
	}
	ground, err := cluster.CheckpointAt(id, inc, base)
	if err != nil {
		return r.discard(ctx, db, member, err)
	}
	r.mu.Update(func() { s.BeginIncarnation(inc, base, ground) })
	s.Group().SetIncarnation(inc)
	return nil
}

// runIncarnation runs one incarnation of the database: one learner, and a session whenever
// PostgreSQL is available. It returns pgserver.ErrReplace when the database must be replaced.
func (r *Region) runIncarnation(ctx context.Context, db *pgserver.Server, member *cluster.Member, inc paxosgroup.Incarnation) error {
	// All known shards take part soon, and later shards are begun when they are made.
	if err := r.mu.Await(ctx, func() bool { return r.shards.AllRunning() }); err != nil {
		return nil
	}
	r.mu.Update(func() {
		if was := r.database.incarnation; was != 0 && was != inc {
			r.doubt.Discard()         // the doubt ends with the former database
			r.carried.ForgetApplied() // the former database may have been in another server
		}
		r.database, *r.ledger, r.held = incarnation{incarnation: inc}, shard.Ledger{}, false
		r.shards.ForgetMarks()
	})
	for _, s := range r.shards.All() {
		if err := r.beginWith(ctx, db, member, s, inc); err != nil {
			return err
		}
	}
	g, ctx := errgroup.WithContext(ctx)
	if undecided := r.applyRaise(member, inc); undecided {
		g.Go(func() error { return r.decideRaise(ctx, member, inc) })
	}
	r.shards.ForEach(ctx, g, func(ctx context.Context, s *shard.Shard) error {
		r.mu.Lock()
		begun := s.Incarnation() == inc
		r.mu.Unlock()
		if !begun {
			if err := r.beginWith(ctx, db, member, s, inc); err != nil {
				return err
			}
		}
		return s.Learn(ctx)
	})
	g.Go(func() error { return r.watchBehind(ctx) })
	g.Go(func() error {
		if r.shards.WatchBudget(ctx, member) {
			return r.discard(ctx, db, member, errors.New(shard.Outgrown))
		}
		return nil
	})
	var ready *replacement
	g.Go(func() error {
		if ready = r.heal(ctx, db, member); ready != nil {
			return ready
		}
		return nil
	})
	g.Go(func() error {
		for repaired := false; ; {
			c := r.newConnection(ctx, db, member)
			c.repaired = repaired
			err := c.run(ctx)
			if ctx.Err() != nil || errors.Is(err, pgserver.ErrReplace) || errors.Is(err, pgserver.ErrBeginAgain) {
				return err
			}
			if repaired = errors.Is(err, errRewound); repaired {
				continue
			}
			if err == nil {
				err = errors.New("the connections to PostgreSQL ended")
			}
			r.fail(err)
			r.makeRoom(ctx, db, err)
			if r.comeBack(ctx, db, err) {
				continue
			}
			select {
			case <-ctx.Done():
				return nil
			case <-time.After(200 * time.Millisecond):
			}
		}
	})
	err := g.Wait()
	if ready != nil && !errors.Is(err, ready) { // a more serious error was found in the meantime
		ready.release()
	}
	return err
}

// seeder returns a Seeder that replaces the content of db by another region's.
func (r *Region) seeder(db *pgserver.Server, member *cluster.Member) *seeding.Seeder {
	return &seeding.Seeder{
		Region: r.cfg, Server: db, Peers: r.others, Member: member, ClusterID: r.clusterID,
		Logger: r.log, Say: func(note string) { r.log.Info("seeding", "step", note) }, Progress: r.seeding, CPUs: r.cpus,
	}
}
