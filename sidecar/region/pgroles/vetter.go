package pgroles

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/replication/globals"
	"quorate/replication/internals"
	"quorate/replication/wal"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/sidecar/shard"
	"quorate/sidecar/shard/database"
	"quorate/sidecar/status/health"
)

const (
	// lookEvery is how often the leader looks, while clients write, for what is sent with the
	// roles and does not hold up a commit, such as an index that has become valid.
	lookEvery = 300 * time.Millisecond
	// vetRetry is the pause after a round that failed, or whose commits are not decided.
	vetRetry = 5 * time.Millisecond
	// vetRelaxed is the pause between rounds where no shard is led, and hardly a COMMIT waits.
	vetRelaxed = 20 * time.Millisecond
	// vetWithin bounds the queries of a round. They may copy the template of a new database.
	vetWithin = 5 * time.Minute
	// suspectsWithin is how long rounds may fail before the sessions end whose commits they examine.
	suspectsWithin = 2 * time.Second
)

// Region is what a Vetter asks of its region. The caller of each method holds the monitor.
type Region interface {
	// Confirm tells PostgreSQL which commits may return.
	Confirm()
	// EffectiveTo reports whether main's commits up to a position are captured and effective.
	EffectiveTo(end entry.LSN) bool
	// Divergence says why the database must be repaired or replaced; empty: it need not be.
	Divergence() string
}

// VetterConfig is what a Vetter needs from one connection of the region to its server.
type VetterConfig struct {
	Region      Region
	Health      *health.Board
	Server      *pgserver.Server
	Reopener    *pgserver.Reopener
	Committed   *catalog.Committed // the Vetter replaces its sessions if they are lost, and the caller closes them
	Databases   *database.Set
	WAL         *wal.Tail
	Probed      internals.Report
	Redelivered entry.LSN // from which the server sends commits again
}

// Vetter holds back commits that have changed roles or settings. One goroutine uses it.
type Vetter struct {
	*shared
	carried     *Carried
	region      Region
	health      *health.Board
	server      *pgserver.Server
	reopener    *pgserver.Reopener
	committed   *catalog.Committed
	databases   *database.Set
	wal         *wal.Tail
	probed      internals.Report
	redelivered entry.LSN

	watcher *globals.Watcher // nil: the WAL is not understood

	need       wal.Need // of the running round
	changes    uint64   // see wal.Tail.Changes
	visible    uint64   // sessions see the changes of the catalogs up to here; see wal.Tail.Invalidated
	refreshDue func() bool

	suspects []uint64 // commits that may have, and are not dealt with
	anyone   bool     // so may any commit that waits
	gap      bool     // some of the WAL was skipped, and the commits in it are not among the suspects

	// A transaction with an id below overlapping was running when a state was sent. It may have made an object
	// for a role whose recorded one was given away meanwhile, and relied on that record.
	overlapping uint64
	noteOwners  bool // see catalog.Committed

	failing time.Time // since when all rounds have failed; zero: the last one has not

	sentIn   paxosgroup.Ballot
	looked   time.Time
	lookedAt uint64 // the arrival
}

// NewVetter returns the Vetter of a connection, and starts nothing.
func NewVetter(carried *Carried, from VetterConfig) *Vetter {
	return &Vetter{
		shared: carried.shared, carried: carried, region: from.Region, health: from.Health, server: from.Server, reopener: from.Reopener,
		committed: from.Committed, databases: from.Databases, wal: from.WAL, probed: from.Probed, redelivered: from.Redelivered,
	}
}

// Run runs until ctx ends, or the server cannot be asked.
func (v *Vetter) Run(ctx context.Context) error {
	if err := catalog.LeaveRolesOut(ctx, v.committed.Exporter, !v.cfg.ReplicateRoles); err != nil {
		return endOf(ctx, err)
	}
	if err := catalog.IntendTopics(ctx, v.committed.Exporter, v.server.IntendedTopics()); err != nil {
		return endOf(ctx, err)
	}
	watcher, err := v.newWatcher(ctx)
	if err != nil {
		return endOf(ctx, err)
	}
	var page uint64
	if watcher != nil {
		page = watcher.PageBytes()
	}
	v.mu.Update(func() { v.carried.walPage = page })
	// A commit from before the replication slot's position may still wait after a repair.
	v.watcher, v.anyone, v.refreshDue = watcher, true, v.server.Gauge.Due()
	roundDue := v.server.Gauge.Due()
	v.databases.SuspectAll()
	v.server.Catalogs.Changed() // nobody has read the WAL meanwhile
	round := v.round
	if Lost(v.probed) {
		round, v.committed.WithoutWaiting = v.roundWithoutRoles, true
	}
	vetting := pgserver.PeriodicCheck{What: "look for commits that change roles or settings", Within: pgserver.CheckWithin, Log: v.log}
	for {
		var upTo uint64
		var relaxed bool
		idle, cancel := v.server.Gauge.Pause(ctx, lookEvery)
		_ = v.mu.Await(idle, func() bool { // or refresh is due
			term := v.sendsIn()
			return v.ledger.Arrivals > v.ledger.Vetting.Vetted || !term.IsZero() && term != v.sentIn
		})
		cancel()
		if err := v.renew(ctx); err != nil {
			return endOf(ctx, err)
		}
		v.mu.Lock()
		upTo, v.ledger.Vetting.Reading, relaxed = v.ledger.Arrivals, v.ledger.Arrivals, !slices.ContainsFunc(v.shards.Running(), func(s *shard.Shard) bool { return !s.Proposing().IsZero() })
		arrived, newTerm := upTo > v.need.Arrival, !v.sendsIn().IsZero() && v.sendsIn() != v.sentIn
		// A commit that waits changes what others see only when it is released.
		waits := len(v.ledger.Pending) > 0 && v.ledger.Pending[0].Of != nil
		v.mu.Unlock()
		if due := roundDue(); !due && !arrived && !newTerm && ctx.Err() == nil {
			continue
		}
		v.need = wal.Need{Tail: v.wal, Arrival: upTo, Now: !arrived}
		done, err := round(ctx)
		v.endSuspectsIfStuck(ctx, err)
		if err == nil {
			err = v.databases.EndUncovered(ctx)
			done = done && err == nil
		}
		read := done && err == nil && !Lost(v.probed)
		v.noteActivity(arrived, read && !waits)
		v.noteCatalogs(arrived, read)
		if done {
			v.mu.Lock()
			v.ledger.Vetting.Vetted = upTo
			v.region.Confirm()
			v.mu.Notify()
			v.mu.Unlock()
			err = v.refresh(ctx, upTo)
		}
		if catalog.IsUnreadable(err) {
			err = cmp.Or(v.endUnreadable(ctx), err)
		}
		if ctx.Err() != nil {
			return nil
		}
		if ended := vetting.Outcome(v.committed, err); ended != nil {
			return ended
		}
		if !done || err != nil {
			time.Sleep(vetRetry)
		} else if relaxed {
			idle, cancel := context.WithTimeout(ctx, vetRelaxed)
			_ = v.mu.Await(idle, func() bool { return !v.sendsIn().IsZero() })
			cancel()
		}
	}
}

// renew replaces the sessions of the vetting. The search of the WAL goes on where it has stopped.
func (v *Vetter) renew(ctx context.Context) error {
	if err := v.reopener.Renew(ctx, &v.committed.Importer, purpose.VettingSnapshot, nil); err != nil {
		return err
	}
	if v.watcher == nil {
		return v.reopener.Renew(ctx, &v.committed.Exporter, purpose.Vetting, nil)
	}
	return v.reopener.Renew(ctx, &v.committed.Exporter, purpose.Vetting, v.watcher.Resume)
}

// endSuspectsIfStuck takes the outcome of a round. A commit that waits keeps its locks, and hides its rows from the sidecar's
// statements, so it may make each round fail. Its session then ends, and not the connection, which would meet it again.
// The commit stays, and the next round sends or takes back what it has changed.
func (v *Vetter) endSuspectsIfStuck(ctx context.Context, failed error) {
	switch _, refused := errors.AsType[*pgconn.PgError](failed); {
	case !refused || len(v.suspects) == 0 || v.committed.IsClosed():
		v.failing = time.Time{}
	case v.failing.IsZero():
		v.failing = time.Now()
	case time.Since(v.failing) > suspectsWithin:
		v.failing = time.Time{}
		v.log.Warn("terminating sessions whose changes of roles, settings or databases keep all commits waiting: their transactions are committed", "xids", v.suspects, "err", failed)
		ending, cancel := context.WithTimeout(ctx, pgserver.CheckWithin)
		defer cancel()
		if err := v.committed.End(ending, v.suspects); err != nil && ctx.Err() == nil {
			v.log.Warn("cannot terminate them", "err", err)
		}
	}
}

// noteActivity tells the periodic queries what a round has found. settled says that the round has read all of
// the WAL, and that no commit waited.
func (v *Vetter) noteActivity(arrived, settled bool) {
	changes := v.wal.Changes()
	if !settled || changes != v.changes {
		v.server.Gauge.Changed()
	} else if arrived {
		v.server.Gauge.Unchanged()
	}
	v.changes = changes
}

// noteCatalogs tells the scans of the catalogs what a round has found. A change lasts until its commit is confirmed,
// because only then do they see it. read says that the round has read all of the WAL.
func (v *Vetter) noteCatalogs(arrived, read bool) {
	end := v.wal.Invalidated()
	if read && end == v.visible {
		if arrived {
			v.server.Catalogs.Unchanged()
		}
		return
	}
	v.server.Catalogs.Changed()
	v.mu.Lock()
	defer v.mu.Unlock()
	if pending := v.ledger.Pending; uint64(v.ledger.Captured) >= end && (len(pending) == 0 || uint64(pending[0].LSN) > end) {
		v.visible = end
	}
}

// round reports whether every position that had arrived before may be confirmed, as far as
// roles and settings go.
func (v *Vetter) round(ctx context.Context) (done bool, err error) {
	v.watcher.Follow(v.databases.Followed())
	found, lost, err := v.watcher.CommitsFor(ctx, v.need)
	v.databases.Note(v.watcher.Sightings(), !v.need.Now)
	if lost != nil {
		v.log.Warn("cannot follow the WAL, as happens after a crash: checking all waiting commits for changes of roles", "err", lost)
		v.anyone, v.gap = true, true
		v.databases.SuspectAll()
		v.server.Gauge.Changed()
		v.server.Catalogs.Changed()
	}
	if err != nil {
		return false, err
	}
	v.suspects = append(v.suspects, found...)
	if slices.ContainsFunc(found, func(xid uint64) bool { return xid < v.overlapping }) {
		v.noteOwners = true
	}
	if v.gap {
		waiting, ended, err := v.committed.Settle(ctx)
		if ended > 0 {
			v.log.Warn("terminated busy sessions that may have committed a change of roles where the WAL cannot be followed: run their transactions again", "sessions", ended)
		}
		if err != nil {
			return false, err
		}
		v.suspects, v.gap = append(v.suspects, waiting...), false
	}
	if len(v.suspects) == 0 && !v.anyone && !v.databases.CensusDue() {
		return true, nil
	}
	if v.anyone {
		all, err := v.committed.Waiting(ctx, nil)
		if err != nil {
			return false, err
		}
		v.suspects = append(v.suspects, all...)
	}
	waiting, err := v.committed.Waiting(ctx, append([]uint64{}, v.suspects...))
	if err != nil {
		return false, err
	}
	v.suspects = waiting // the others are visible, and in any state that is sent
	term, follows := v.standing()
	err = v.health.Watch(ctx, health.Vetting, func(ctx context.Context) (err error) {
		health.WaitFor(ctx, "PostgreSQL to show the roles, settings and databases that a commit has changed", vetWithin)
		switch {
		case !term.IsZero():
			done, err = v.replicate(ctx, term)
		case follows:
			done, err = true, v.refuse(ctx, waiting)
		}
		return err
	})
	if done = done && err == nil; done {
		v.suspects = nil
	}
	// A gateway may wait for a commit that is visible.
	v.anyone = !done
	return done, err
}

// standing returns the term in which roles and settings can be sent, and whether the region follows
// another one instead.
func (v *Vetter) standing() (term paxosgroup.Ballot, follows bool) {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.sendsIn(), v.main.Settled() && v.main.Proposing().IsZero()
}

// sendsIn returns the term in which roles and settings can be sent; zero if there is
// none. The caller holds mu.
func (v *Vetter) sendsIn() paxosgroup.Ballot {
	if (v.main.FenceOpen() || v.carried.draining) && !v.main.Account().Unproposed {
		return v.main.Proposing()
	}
	return paxosgroup.Ballot{}
}

// replicate sends the state that includes the waiting commits, and reports whether a majority
// has it.
func (v *Vetter) replicate(ctx context.Context, term paxosgroup.Ballot) (effective bool, err error) {
	if sent, err := v.send(ctx, term); !sent {
		return false, err
	}
	health.WaitQuietlyFor(ctx, "a majority", 0) // as each COMMIT does
	lost := false
	err = v.mu.Await(ctx, func() bool {
		lost = !v.main.NoForeignTermSinceOpen() || v.region.Divergence() != ""
		effective = v.region.EffectiveTo(v.carried.sentTo)
		return effective || lost
	})
	if effective || !lost {
		return effective, err
	}
	// Sessions of other databases outlast a repair, and what they changed will be set back.
	ending, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
	defer cancel()
	return false, v.committed.End(ending, v.suspects)
}

// send puts the state into the log if it has changed, and once in each term, because what was
// sent in an earlier term may not have been chosen. It reports whether the term allowed that.
func (v *Vetter) send(ctx context.Context, term paxosgroup.Ballot) (bool, error) {
	v.mu.Lock()
	may := v.sendsIn() == term && v.main.NoForeignTermSinceOpen() && v.region.Divergence() == ""
	if may {
		v.carried.sending = true
		v.carried.applied, v.carried.problems = nil, nil // this region's state is the one that counts
	}
	v.mu.Unlock()
	if !may {
		return false, nil
	}
	at, err := v.databases.Announce(ctx, term, v.noteOwners)
	v.mu.Update(func() {
		v.carried.sending, v.carried.sentTo = false, max(v.carried.sentTo, at)
	})
	if err != nil {
		v.sentIn = paxosgroup.Ballot{} // it may have been sent, and it is not known where
		return false, err
	}
	v.noteOwners = false
	if at == 0 {
		return true, nil
	}
	v.sentIn = term
	if v.watcher != nil {
		v.overlapping, err = v.watcher.SuspectRunning(ctx)
	}
	return err == nil, err
}

// refuse ends the sessions of waiting commits if they change what the leader of main decides.
func (v *Vetter) refuse(ctx context.Context, waiting []uint64) error {
	v.mu.Lock()
	applied := v.carried.applied
	v.mu.Unlock()
	refuse := func() error { return v.databases.Refuse(ctx, waiting, applied) }
	if len(waiting) == 0 {
		return refuse()
	}
	return v.undoingUnreadable(ctx, refuse)
}

// refresh sends what no commit waits for.
func (v *Vetter) refresh(ctx context.Context, arrival uint64) error {
	v.mu.Lock()
	term := v.sendsIn()
	v.mu.Unlock()
	if term.IsZero() || term == v.sentIn && (arrival == v.lookedAt || time.Since(v.looked) < lookEvery || !v.refreshDue()) {
		return nil
	}
	v.looked, v.lookedAt = time.Now(), arrival
	if v.watcher != nil {
		if err := v.watcher.Relocate(ctx); err != nil {
			return err
		}
	}
	changed, err := v.databases.Changed(ctx, term)
	if err == nil && (changed || term != v.sentIn) {
		_, err = v.send(ctx, term)
	}
	return err
}
