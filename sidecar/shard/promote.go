package shard

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/replication/replay"
	"quorate/replication/sequence"
	"quorate/sidecar/status/health"
)

// promote opens the database to writes in this region's term, after another region's
// term or for the first time. Everything below the opening entry is judged first, and
// no local commit is left that is not effective.
func (se *Session) promote(ctx context.Context, ballot paxosgroup.Ballot) error {
	begun := time.Now()
	var may bool
	se.mu.Update(func() { may = se.shard.beginPromotion() }) // see Expedite
	if !may {
		return nil // RunRoles finds out why
	}
	se.log.Info("elected: opening the database for writes", "ballot", ballot.String(), "reason", se.shard.movedBecause(se.group.Status()))
	done, err := se.whileLeading(ctx, ballot, func(ctx context.Context) error { return se.openForWrites(ctx, ballot) })
	switch {
	case errors.Is(err, errLogClosed): // main's leader goes on from here
	case err != nil:
		return err
	case done:
		se.shard.ledIn = ballot
		se.log.Info("leading: database open for writes", "ballot", ballot.String(), "took", time.Since(begun))
	}
	se.mu.Update(se.shard.endPromotion)
	return nil
}

func (se *Session) openForWrites(ctx context.Context, ballot paxosgroup.Ballot) error {
	health.WaitQuietlyFor(ctx, "its database to apply the log", backlogWithin)
	if err := se.applyInherited(ctx); err != nil {
		return err
	}
	// The database prepares while the opening entry is in flight, a round trip during
	// which no client could write anyway.
	o, err := se.prepareForWrites(ctx, ballot)
	if err != nil {
		return err
	}
	health.WaitFor(ctx, "the end of replay in the further databases", stepWithin)
	if err := se.concludeFurther(ctx); err != nil {
		return err
	}
	if err := se.readBack(ctx); err != nil {
		return err
	}
	health.WaitFor(ctx, "PostgreSQL to record its position in the log", stepWithin)
	se.mu.Lock()
	slot := se.view.term.slot
	se.mu.Unlock()
	err = se.inEachDatabase(ctx, func(ctx context.Context, db entry.Database, conn *pgx.Conn) error {
		if err := sequence.ForgetStored(ctx, conn, se.schemas(db)); err != nil || se.shard.IsMain() { // its fence publishes the slot
			return err
		}
		return catalog.PublishApplied(ctx, conn, se.shard.name, uint64(slot))
	})
	if err != nil {
		return err
	}
	health.WaitFor(ctx, "a majority to grant it the lease", stepWithin)
	// The lease keeps two regions from being open at the same time. What the lease
	// cannot prevent, the rules for terms do.
	for {
		changed := se.group.StatusChanged()
		if se.group.Status().LeaseUntil > se.set.now() {
			break
		}
		select {
		case <-changed:
		case <-time.After(10 * time.Millisecond):
		case <-ctx.Done():
			return fmt.Errorf("wait for the lease: %w", ctx.Err())
		}
	}
	return se.openTerm(ctx, o)
}

// applyInherited returns when the opening is proposed, and everything before it is applied. The group
// holds the opening back until then, so that a replay which stops has made nobody's commits void.
func (se *Session) applyInherited(ctx context.Context) error {
	for {
		changed := se.group.StatusChanged()
		st := se.group.Status()
		if st.Opened {
			break
		}
		se.shard.hasten(st.LastSlot)
		select {
		case <-changed:
		case <-ctx.Done():
			return fmt.Errorf("apply everything up to slot %d: %w", st.LastSlot, ctx.Err())
		}
	}
	known := se.group.Status().Chosen
	se.shard.hasten(known)
	if err := se.mu.Await(ctx, func() bool { return se.role.applied >= known }); err != nil {
		return fmt.Errorf("apply everything up to slot %d: %w", known, err)
	}
	return nil
}

// prepareForWrites moves the counters of a database that has applied all earlier terms, and returns when its own term is effective.
func (se *Session) prepareForWrites(ctx context.Context, ballot paxosgroup.Ballot) (o opening, err error) {
	o.term = ballot
	health.WaitFor(ctx, "a database that is being dropped, renamed or copied", stepWithin)
	if err := se.mu.Await(ctx, se.databases.Complete); err != nil {
		return o, fmt.Errorf("connect the databases that were released: %w", err)
	}
	health.WaitFor(ctx, "its transaction ids to pass those of the last leader", backlogWithin)
	if err := se.set.transactionIDs().BeforeWrites(ctx, se.shard.previousWriter()); err != nil {
		return o, err
	}
	health.WaitFor(ctx, "the locks on its sequences, and the end of sessions that have written", stepWithin)
	if err := se.moveSequences(ctx); err != nil {
		return o, err
	}
	err = se.Control(ctx, func(ctx context.Context, conn *pgx.Conn) (err error) {
		if o.horizon, err = catalog.Horizon(ctx, conn); err != nil {
			return err
		}
		// Every transaction that has an id by now is below the horizon. On a follower,
		// SELECT FOR UPDATE and temporary tables assign one.
		return se.endWriters(ctx, conn)
	})
	if err != nil {
		return o, err
	}
	health.WaitFor(ctx, "a majority to accept its term", stepWithin)
	if err := se.mu.Await(ctx, func() bool { return se.view.term.ballot == ballot && se.role.applied >= se.view.term.slot }); err != nil {
		return o, fmt.Errorf("wait for the term's opening: %w", err)
	}
	return o, se.openLog(ctx, ballot)
}

// concludeFurther ends the replay of the further databases. The first database's origin passes all their entries,
// so that none is read again while this region leads, or after its database was dropped. A leader takes a database that
// is open against its settings for one that a client has just opened.
func (se *Session) concludeFurther(ctx context.Context) error {
	if len(se.databases.Further()) == 0 {
		return nil
	}
	if err := se.server.AlignDoors(ctx); err != nil {
		return fmt.Errorf("close the databases that their owners have closed: %w", err)
	}
	if err := se.shard.LockApplying(ctx); err != nil {
		return err
	}
	defer se.shard.UnlockApplying()
	se.mu.Lock()
	applied := uint64(se.role.applied)
	se.mu.Unlock()
	if applied <= se.replay.Applied() {
		return nil
	}
	bounded, cancel := context.WithTimeout(context.WithoutCancel(ctx), controlWithin) // the end of a term must not cost the session
	defer cancel()
	return se.replay.ForceProgress(bounded, []replay.Transaction{{Slot: applied}})
}

// moveSequences moves the sequences past their marks and stored values. Replay waits meanwhile: a mark
// set between reading a sequence and moving it would be lost, and the sequence would repeat values.
func (se *Session) moveSequences(ctx context.Context) error {
	if err := se.shard.LockApplying(ctx); err != nil {
		return err
	}
	defer se.shard.UnlockApplying()
	return se.inEachDatabase(ctx, func(ctx context.Context, db entry.Database, conn *pgx.Conn) error {
		return se.conn.RestoreSequences(ctx, db, conn, se.schemas(db))
	})
}

// openTerm opens the fence in a term for which the database is ready.
func (se *Session) openTerm(ctx context.Context, o opening) error {
	// Before the term begins: until then the region judges changes of roles as a follower, and so
	// goes on confirming commits.
	if err := se.drainEarlyCommits(ctx); err != nil {
		return err
	}
	// From here on captured commits are proposed, before the fence opens, and no image
	// is being exported that assumes a follower.
	if err := se.shard.LockApplying(ctx); err != nil {
		return err
	}
	se.mu.Lock()
	if se.database.Divergence() != "" || se.shard.Unresolved() > 0 || se.view.term.ballot != o.term {
		se.mu.Unlock()
		se.shard.UnlockApplying()
		return nil // RunRoles finds out which
	}
	before := se.role.opened
	se.shard.beginTerm(o)
	se.changeTrackers(func(entry.Database, *sequence.Tracker) *sequence.Tracker { return sequence.NewTracker() })
	se.needSamples()
	se.mu.WakeWatchers()
	se.mu.Unlock()
	se.shard.UnlockApplying()
	if err := se.openFence(ctx, o.term, o.horizon); err != nil {
		// Unless the fence is open, the opening is not recorded. If the transaction may have
		// committed all the same, the connection is lost, and the next session reads the record.
		se.mu.Update(func() {
			if !se.role.open {
				se.shard.abandonTerm(before)
			}
		})
		return err
	}
	se.mu.Lock()
	defer se.mu.Unlock()
	if se.view.term.ballot == o.term {
		se.shard.Lead()
	}
	se.mu.WakeWatchers()
	return nil
}

// drainEarlyCommits precedes the opening of a fence. A transaction in this log could take effect although an
// early commit of another one, which it has read, is lost.
func (se *Session) drainEarlyCommits(ctx context.Context) error {
	health.WaitFor(ctx, "a majority to confirm its early commits", stepWithin)
	if err := se.set.clients.DrainEarlyCommits(ctx); err != nil {
		return fmt.Errorf("wait until early commits are confirmed: %w", err)
	}
	return nil
}

// openFenceAgain opens the fence if no other region's term came since it was last open.
func (se *Session) openFenceAgain(ctx context.Context, ballot paxosgroup.Ballot) error {
	if se.shard.IsMain() { // no commit is confirmed before the roles that it may have changed are sent
		se.conn.DrainGlobals(true)
		defer se.conn.DrainGlobals(false)
	}
	if err := se.drainEarlyCommits(ctx); err != nil {
		return err
	}
	return se.openFence(ctx, ballot, 0)
}

// openFence opens the fence, and records the horizon for writers from now on. 0 keeps
// the current one, because no other region's term came since. The caller has drained early commits.
func (se *Session) openFence(ctx context.Context, ballot paxosgroup.Ballot, horizon uint64) error {
	health.WaitFor(ctx, "PostgreSQL to open the fence", stepWithin)
	if err := se.conn.NoteLeading(); err != nil {
		return err
	}
	if err := se.restoreMargins(ctx); err != nil {
		return err
	}
	if err := se.skipLostValues(ctx, ballot, false); err != nil {
		return err
	}
	if err := se.conn.SetReadOnlyDefault(ctx, se, false); err != nil {
		return err
	}
	if se.shard.IsMain() {
		if err := se.placeMissing(ctx, se.ctl); err != nil {
			return err
		}
	}
	if err := se.doubtKeys(ctx, ballot); err != nil {
		return err
	}
	own, err := se.openGates(ctx, ballot, horizon)
	if own {
		se.mu.Update(func() { se.shard.fenceOpened(time.Now()) })
	}
	return err
}
