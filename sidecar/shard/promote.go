package shard

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/replication/pgsession"
	"quorate/replication/replay"
	"quorate/replication/sequence"
	"quorate/sidecar/cluster/succession"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/sidecar/shard/seeding"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/diagnosis"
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
	// The lease keeps two regions from being open at the same time. The rules for terms prevent what the lease
	// cannot.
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

// applyInherited returns when the opening is proposed, and everything before it is applied. The group holds the
// opening back until replay has caught up, so that a replay which stops has made nobody's commits void.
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
	// Drain before the term begins: until then the region judges changes of roles as a follower, and so goes on
	// confirming commits.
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

// openFence opens the fence, and records the horizon for writers from now on. A horizon of 0 keeps the current
// one, because no other region's term came since. The caller has drained early commits.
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

// catchUpLook is the interval at which a region that was elected checks whether it should give up.
const catchUpLook = 500 * time.Millisecond

// errOpening refuses what only a region that takes writes can do.
var errOpening = errors.New("this region was elected, and takes no writes until its database has applied the log: see paxosctl status")

// catchUp returns this region's progress in applying the log.
func (se *Session) catchUp() succession.Progress {
	chosen, _ := se.group.Chosen()
	st := se.group.Status()
	sends := slices.ContainsFunc(st.Peers, func(p paxosgroup.PeerStatus) bool {
		return se.shard.Peers().Clients().Link(st.Membership.RegionOf(p.ID)).EntriesWait
	})
	se.mu.Lock()
	defer se.mu.Unlock()
	return succession.Progress{
		Applied: se.role.applied, Chosen: chosen, Conflict: se.role.conflict != "", Stopped: se.shard.stops.halt.Stop != nil,
		Inherits: !st.Opened && st.LastSlot > st.Chosen, Sends: sends,
		Waits: !se.role.readsBack.IsZero() || !se.shard.IsMain() && se.set.main.role.applied < max(se.shard.placed.Decided, se.role.awaits),
	}
}

// untilGivenUp returns why a promotion should end, or nil when ctx has ended. steps counts the steps that the promotion has begun.
func (se *Session) untilGivenUp(ctx context.Context, steps *atomic.Int64) *succession.Withdrawal {
	begun, preferred := time.Now(), se.shard.Preferred()
	promotion := succession.NewPromotion(begun, se.shard.transfers.withdrawals)
	others := func() []succession.Region { return se.shard.transfers.askRivals(ctx, preferred) }
	tick := time.NewTicker(catchUpLook)
	defer tick.Stop()
	for {
		var requests chan request
		if time.Since(begun) > promoteWithin { // a younger promotion lets requests wait for the end of the step
			requests = se.requests
		}
		select {
		case <-ctx.Done():
			return nil
		case r := <-requests:
			r.done <- errOpening
			continue
		case <-tick.C:
		}
		at := se.catchUp()
		at.Steps = steps.Load()
		if up := promotion.Look(time.Now(), at, se.set.OwnHandicaps(), others); up != nil && ctx.Err() == nil {
			return up
		}
	}
}

// stepDown returns when the leadership of ballot has ended, or could not be handed over and
// goes on.
func (se *Session) stepDown(ctx context.Context, ballot paxosgroup.Ballot, up *succession.Withdrawal) {
	if up.Cause == succession.Backlog {
		if err := se.group.Transfer(ctx, up.To.ID, up.Why); err != nil && ctx.Err() == nil {
			se.log.Warn("region did not take over leadership", "peer_region", up.To.Name, "err", err)
		}
		return
	}
	se.group.ResignTo(up.To.ID, up.Why)
	for ctx.Err() == nil {
		changed := se.group.StatusChanged()
		if st := se.group.Status(); st.Role != paxosgroup.Leader || st.Ballot != ballot {
			return
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}

// decoding reports whether the server still has to decode a large transaction that replay wrote.
// The caller holds mu.
func (set *Set) decoding() bool { return slices.ContainsFunc(set.running, (*Shard).written) }

// written reports whether replay has written a large transaction of this shard that the server still has to decode.
func (s *Shard) written() bool {
	return s.role.portion.slot != 0 && s.role.portion.slot <= s.role.applied
}

// readBack waits until the server has decoded the large transactions that replay wrote. The server sends commits
// in their order, so no COMMIT returns earlier, and clients should wait while they hold no locks.
func (se *Session) readBack(ctx context.Context) error {
	se.mu.Lock()
	if se.set.decoding() {
		se.role.readsBack = time.Now()
	}
	se.mu.Unlock()
	defer se.mu.Update(func() { se.role.readsBack = time.Time{} })
	return se.decoded(ctx, se.captureAll)
}

// decoded returns when what replay has written so far is decoded. capture waits until everything
// committed so far has been captured.
func (se *Session) decoded(ctx context.Context, capture func(context.Context) error) error {
	written := make(map[*Shard]paxosgroup.Slot)
	se.mu.Lock()
	for _, s := range se.set.running {
		if s.written() {
			written[s] = s.role.portion.slot
		}
	}
	se.mu.Unlock()
	if len(written) == 0 {
		return nil
	}
	if err := capture(ctx); err != nil {
		return err
	}
	se.mu.Update(func() {
		for s, slot := range written {
			if s.role.portion.slot == slot {
				s.role.portion = portion{}
			}
		}
	})
	return nil
}

// PredecodeWAL waits for the server to decode the large transactions that replay writes, in a region that follows.
// A planned transfer to that region waits for the decoding while the old leader takes writes.
func (se *Session) PredecodeWAL(ctx context.Context) error {
	capture := func(ctx context.Context) error {
		conn, err := se.server.Connect(ctx, purpose.Decoding)
		if err != nil {
			return err
		}
		defer pgsession.Close(conn)
		end, err := catalog.Nudge(ctx, conn)
		if err != nil {
			return err
		}
		return se.capturedTo(ctx, end)
	}
	for {
		if se.mu.Await(ctx, se.set.decoding) != nil {
			return nil
		}
		err := se.decoded(ctx, capture)
		if ctx.Err() != nil {
			return nil
		}
		if err != nil {
			se.log.Warn("cannot look whether the server has decoded what replay wrote, retrying", "err", err)
			select {
			case <-time.After(time.Second):
			case <-ctx.Done():
			}
		}
	}
}

// portion is how much replay has applied of a large transaction.
type portion struct {
	slot     paxosgroup.Slot // where it commits
	begun    time.Time
	done, of uint32 // fragments
	bytes    uint64 // the size of all fragments
}

func (p *portion) String() string {
	text := fmt.Sprintf("a transaction of %s, of which %d %% are applied", seeding.Mebibytes(float64(p.bytes)), 100*p.done/p.of)
	if left := p.left(time.Since(p.begun)); left >= time.Second {
		text += fmt.Sprintf(", about %v left", left.Round(time.Second))
	}
	return text
}

// left estimates how long the rest takes. It returns 0 if that is not known.
func (p *portion) left(took time.Duration) time.Duration {
	if p.done == 0 {
		return 0
	}
	return time.Duration(float64(took) * float64(p.of-p.done) / float64(p.done))
}

// countFragments counts the fragments of a large transaction that replay takes.
func (s *Shard) countFragments(slot paxosgroup.Slot, p entry.Payload, yield func(body []byte) error) func(body []byte) error {
	now := portion{slot: slot, begun: time.Now(), of: max(p.Fragment, 1), bytes: p.Header.BodyBytes}
	return func(body []byte) error {
		s.mu.Lock()
		s.role.portion = now
		s.mu.Unlock()
		now.done++
		return yield(body)
	}
}

// awaited says what a region that was elected still has to apply. It returns "" if the region was not elected, or
// has applied everything. The caller holds mu.
func (s *Shard) awaited(chosen paxosgroup.Slot) string {
	switch {
	case s.role.state != admin.StatePromoting:
		return ""
	case !s.role.readsBack.IsZero():
		return fmt.Sprintf("this region was elected and takes writes when its server has decoded what replay wrote, for %v so far",
			time.Since(s.role.readsBack).Round(time.Second))
	case s.role.applied >= chosen:
		return ""
	}
	text := fmt.Sprintf("this region was elected and takes writes when its database has applied the log: %d of %s", s.role.applied,
		diagnosis.Counted(uint64(chosen), "slot"))
	if s.role.portion.slot > s.role.applied {
		text += "; next is " + s.role.portion.String()
	}
	return text
}
