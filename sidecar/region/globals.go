package region

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/replication/globals"
	"quorate/replication/wal"
	"quorate/sidecar/host/config"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/shard"
	"quorate/sidecar/shard/database"
	"quorate/sidecar/shard/monitor"
	"quorate/sidecar/status/health"
)

// Logical decoding does not show commands on roles and settings. So no position is confirmed
// before the WAL up to it was searched for commits that may contain one. For such a commit the
// leader of main puts the state into the log, and confirms when that is effective. Any other
// region ends the session, and sets the change back.

const (
	// globalsEvery is how often the leader looks, while clients write, for what is sent with the
	// roles and does not hold up a commit, such as an index that has become valid.
	globalsEvery = 300 * time.Millisecond
	// vetRetry is the pause after a round that failed, or whose commits are not decided.
	vetRetry = 5 * time.Millisecond
	// vetRelaxed is the pause between rounds where no shard is led, and hardly a COMMIT waits.
	vetRelaxed = 20 * time.Millisecond
	// vetWithin bounds the queries of a round. They may copy the template of a new database.
	vetWithin = 5 * time.Minute
	// suspectsWithin is how long rounds may fail before the sessions end whose commits they examine.
	suspectsWithin = 2 * time.Second
)

// vetter holds back commits that have changed roles or settings. One goroutine uses it.
type vetter struct {
	conn    *connection
	ledger  *shard.Ledger
	cfg     *config.Config
	mu      *monitor.Monitor
	log     *slog.Logger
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

// vet runs until ctx ends, or the server cannot be asked.
func (c *connection) vet(ctx context.Context) error {
	if err := catalog.LeaveRolesOut(ctx, c.committed.Exporter, !c.cfg.ReplicateRoles); err != nil {
		return endOf(ctx, err)
	}
	if err := catalog.IntendTopics(ctx, c.committed.Exporter, c.server.IntendedTopics()); err != nil {
		return endOf(ctx, err)
	}
	watcher, err := c.newWatcher(ctx)
	if err != nil {
		return endOf(ctx, err)
	}
	var page uint64
	if watcher != nil {
		page = watcher.PageBytes()
	}
	c.mu.Update(func() { c.region.carried.walPage = page })
	// A commit from before the replication slot's position may still wait after a repair.
	v := &vetter{conn: c, mu: c.mu, log: c.log, cfg: c.cfg, ledger: c.ledger, watcher: watcher, anyone: true, refreshDue: c.server.Gauge.Due()}
	roundDue := c.server.Gauge.Due()
	c.databases.SuspectAll()
	c.server.Catalogs.Changed() // nobody has read the WAL meanwhile
	round := v.round
	if c.rolesLost() {
		round, c.committed.WithoutWaiting = v.roundWithoutRoles, true
	}
	vetting := pgserver.PeriodicCheck{What: "look for commits that change roles or settings", Within: pgserver.CheckWithin, Log: c.log}
	for {
		var upTo uint64
		var relaxed bool
		idle, cancel := c.server.Gauge.Pause(ctx, globalsEvery)
		_ = c.mu.Await(idle, func() bool { // or refresh is due
			term := c.sendsGlobalsIn()
			return c.ledger.Arrivals > c.ledger.Vetting.Vetted || !term.IsZero() && term != v.sentIn
		})
		cancel()
		if err := v.renew(ctx); err != nil {
			return endOf(ctx, err)
		}
		c.mu.Lock()
		upTo, c.ledger.Vetting.Reading, relaxed = c.ledger.Arrivals, c.ledger.Arrivals, !slices.ContainsFunc(c.shards.Running(), func(s *shard.Shard) bool { return !s.Proposing().IsZero() })
		arrived, newTerm := upTo > v.need.Arrival, !c.sendsGlobalsIn().IsZero() && c.sendsGlobalsIn() != v.sentIn
		// A commit that waits changes what others see only when it is released.
		waits := len(c.ledger.Pending) > 0 && c.ledger.Pending[0].Of != nil
		c.mu.Unlock()
		if due := roundDue(); !due && !arrived && !newTerm && ctx.Err() == nil {
			continue
		}
		v.need = wal.Need{Tail: &c.wal, Arrival: upTo, Now: !arrived}
		done, err := round(ctx)
		v.endSuspectsIfStuck(ctx, err)
		if err == nil {
			err = c.databases.EndUncovered(ctx)
			done = done && err == nil
		}
		read := done && err == nil && !c.rolesLost()
		v.noteActivity(arrived, read && !waits)
		v.noteCatalogs(arrived, read)
		if done {
			c.mu.Lock()
			c.ledger.Vetting.Vetted = upTo
			c.region.Confirm()
			c.mu.Notify()
			c.mu.Unlock()
			err = v.refresh(ctx, upTo)
		}
		if catalog.IsUnreadable(err) {
			err = cmp.Or(v.endUnreadable(ctx), err)
		}
		if ctx.Err() != nil {
			return nil
		}
		if ended := vetting.Outcome(&c.committed, err); ended != nil {
			return ended
		}
		if !done || err != nil {
			time.Sleep(vetRetry)
		} else if relaxed {
			idle, cancel := context.WithTimeout(ctx, vetRelaxed)
			_ = c.mu.Await(idle, func() bool { return !c.sendsGlobalsIn().IsZero() })
			cancel()
		}
	}
}

// endSuspectsIfStuck takes the outcome of a round. A commit that waits keeps its locks, and hides its rows from the sidecar's
// statements, so it may make each round fail. Its session then ends, and not the connection, which would meet it again.
// The commit stays, and the next round sends or takes back what it has changed.
func (v *vetter) endSuspectsIfStuck(ctx context.Context, failed error) {
	switch _, refused := errors.AsType[*pgconn.PgError](failed); {
	case !refused || len(v.suspects) == 0 || v.conn.committed.IsClosed():
		v.failing = time.Time{}
	case v.failing.IsZero():
		v.failing = time.Now()
	case time.Since(v.failing) > suspectsWithin:
		v.failing = time.Time{}
		v.log.Warn("terminating sessions whose changes of roles, settings or databases keep all commits waiting: their transactions are committed", "xids", v.suspects, "err", failed)
		ending, cancel := context.WithTimeout(ctx, pgserver.CheckWithin)
		defer cancel()
		if err := v.conn.committed.End(ending, v.suspects); err != nil && ctx.Err() == nil {
			v.log.Warn("cannot terminate them", "err", err)
		}
	}
}

// noteActivity tells the periodic queries what a round has found. settled says that the round has read all of
// the WAL, and that no commit waited.
func (v *vetter) noteActivity(arrived, settled bool) {
	changes := v.conn.wal.Changes()
	if !settled || changes != v.changes {
		v.conn.server.Gauge.Changed()
	} else if arrived {
		v.conn.server.Gauge.Unchanged()
	}
	v.changes = changes
}

// noteCatalogs tells the scans of the catalogs what a round has found. A change lasts until its commit is confirmed,
// because only then do they see it. read says that the round has read all of the WAL.
func (v *vetter) noteCatalogs(arrived, read bool) {
	end := v.conn.wal.Invalidated()
	if read && end == v.visible {
		if arrived {
			v.conn.server.Catalogs.Unchanged()
		}
		return
	}
	v.conn.server.Catalogs.Changed()
	v.mu.Lock()
	defer v.mu.Unlock()
	if pending := v.ledger.Pending; uint64(v.ledger.Captured) >= end && (len(pending) == 0 || uint64(pending[0].LSN) > end) {
		v.visible = end
	}
}

// round reports whether every position that had arrived before may be confirmed, as far as
// roles and settings go.
func (v *vetter) round(ctx context.Context) (done bool, err error) {
	v.watcher.Follow(v.conn.databases.Followed())
	found, lost, err := v.watcher.CommitsFor(ctx, v.need)
	v.conn.databases.Note(v.watcher.Sightings(), !v.need.Now)
	if lost != nil {
		v.log.Warn("cannot follow the WAL, as happens after a crash: checking all waiting commits for changes of roles", "err", lost)
		v.anyone, v.gap = true, true
		v.conn.databases.SuspectAll()
		v.conn.server.Gauge.Changed()
		v.conn.server.Catalogs.Changed()
	}
	if err != nil {
		return false, err
	}
	v.suspects = append(v.suspects, found...)
	if slices.ContainsFunc(found, func(xid uint64) bool { return xid < v.overlapping }) {
		v.noteOwners = true
	}
	if v.gap {
		waiting, ended, err := v.conn.committed.Settle(ctx)
		if ended > 0 {
			v.log.Warn("terminated busy sessions that may have committed a change of roles where the WAL cannot be followed: run their transactions again", "sessions", ended)
		}
		if err != nil {
			return false, err
		}
		v.suspects, v.gap = append(v.suspects, waiting...), false
	}
	if len(v.suspects) == 0 && !v.anyone && !v.conn.databases.CensusDue() {
		return true, nil
	}
	if v.anyone {
		all, err := v.conn.committed.Waiting(ctx, nil)
		if err != nil {
			return false, err
		}
		v.suspects = append(v.suspects, all...)
	}
	waiting, err := v.conn.committed.Waiting(ctx, append([]uint64{}, v.suspects...))
	if err != nil {
		return false, err
	}
	v.suspects = waiting // the others are visible, and in any state that is sent
	term, follows := v.standing()
	err = v.conn.region.health.Watch(ctx, health.Vetting, func(ctx context.Context) (err error) {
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
func (v *vetter) standing() (term paxosgroup.Ballot, follows bool) {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.conn.sendsGlobalsIn(), v.conn.main.Settled() && v.conn.main.Proposing().IsZero()
}

// sendsGlobalsIn returns the term in which roles and settings can be sent; zero if there is
// none. The caller holds mu.
func (c *connection) sendsGlobalsIn() paxosgroup.Ballot {
	if (c.main.FenceOpen() || c.region.carried.draining) && !c.main.Account().Unproposed {
		return c.main.Proposing()
	}
	return paxosgroup.Ballot{}
}

// replicate sends the state that includes the waiting commits, and reports whether a majority
// has it.
func (v *vetter) replicate(ctx context.Context, term paxosgroup.Ballot) (effective bool, err error) {
	if sent, err := v.send(ctx, term); !sent {
		return false, err
	}
	health.WaitQuietlyFor(ctx, "a majority", 0) // as each COMMIT does
	lost := false
	err = v.mu.Await(ctx, func() bool {
		lost = !v.conn.main.NoForeignTermSinceOpen() || v.conn.region.database.divergent != ""
		effective = v.conn.effectiveTo(v.conn.region.carried.sentTo)
		return effective || lost
	})
	if effective || !lost {
		return effective, err
	}
	// Sessions of other databases outlast a repair, and what they changed will be set back.
	ending, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
	defer cancel()
	return false, v.conn.committed.End(ending, v.suspects)
}

// effectiveTo reports whether main's commits up to a position are captured and effective. The caller holds mu.
func (c *connection) effectiveTo(end entry.LSN) bool {
	first := slices.IndexFunc(c.ledger.Pending, func(p shard.Position) bool {
		return p.Of == c.main.Account() && p.LSN > c.main.Account().Judged()
	})
	return c.ledger.Captured >= end && !c.ledger.Full && (first < 0 || c.ledger.Pending[first].LSN > end)
}

// send puts the state into the log if it has changed, and once in each term, because what was
// sent in an earlier term may not have been chosen. It reports whether the term allowed that.
func (v *vetter) send(ctx context.Context, term paxosgroup.Ballot) (bool, error) {
	v.mu.Lock()
	may := v.conn.sendsGlobalsIn() == term && v.conn.main.NoForeignTermSinceOpen() && v.conn.region.database.divergent == ""
	if may {
		v.conn.region.carried.sending = true
		v.conn.region.carried.applied, v.conn.region.carried.problems = nil, nil // this region's state is the one that counts
	}
	v.mu.Unlock()
	if !may {
		return false, nil
	}
	at, err := v.conn.databases.Announce(ctx, term, v.noteOwners)
	v.mu.Update(func() {
		v.conn.region.carried.sending, v.conn.region.carried.sentTo = false, max(v.conn.region.carried.sentTo, at)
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
func (v *vetter) refuse(ctx context.Context, waiting []uint64) error {
	v.mu.Lock()
	applied := v.conn.region.carried.applied
	v.mu.Unlock()
	refuse := func() error { return v.conn.databases.Refuse(ctx, waiting, applied) }
	if len(waiting) == 0 {
		return refuse()
	}
	return v.undoingUnreadable(ctx, refuse)
}

// noteRefused implements database.Config.Refused.
func (c *connection) noteRefused(d *database.Database, xid uint64) {
	d.Log.Warn("terminated a session that changed roles or settings: this region does not lead main, and sets the change back. Run the command through the gateway, or where main is led",
		"xid", xid, "leader", c.main.Leader())
	if d.IsFirst() {
		c.mu.Update(func() { c.region.carried.refused = true })
	}
}

// refresh sends what no commit waits for.
func (v *vetter) refresh(ctx context.Context, arrival uint64) error {
	v.mu.Lock()
	term := v.conn.sendsGlobalsIn()
	v.mu.Unlock()
	if term.IsZero() || term == v.sentIn && (arrival == v.lookedAt || time.Since(v.looked) < globalsEvery || !v.refreshDue()) {
		return nil
	}
	v.looked, v.lookedAt = time.Now(), arrival
	if v.watcher != nil {
		if err := v.watcher.Relocate(ctx); err != nil {
			return err
		}
	}
	changed, err := v.conn.databases.Changed(ctx, term)
	if err == nil && (changed || term != v.sentIn) {
		_, err = v.send(ctx, term)
	}
	return err
}

// DrainGlobals sets whether roles and settings are sent although the fence is closed.
func (c *connection) DrainGlobals(on bool) {
	c.mu.Update(func() { c.region.carried.draining = on })
}

// SealGlobals ends that, and returns when all that was sent is effective. A command on roles that
// commits later waits until it is known who leads.
func (c *connection) SealGlobals(ctx context.Context, until time.Time) error {
	c.DrainGlobals(false)
	bounded, cancel := context.WithTimeout(ctx, max(time.Until(until), shard.DrainMin))
	defer cancel()
	if c.mu.Await(bounded, func() bool {
		return !c.region.carried.sending && c.ledger.Captured >= c.region.carried.sentTo && c.main.Unresolved() == 0
	}) != nil {
		return errors.New("a change of roles did not reach a majority of the regions in time")
	}
	return nil
}
