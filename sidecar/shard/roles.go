package shard

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/replication/sequence"
	"quorate/sidecar/admin"
	"quorate/sidecar/diagnosis"
	"quorate/sidecar/pgserver"
)

// Time limits of the steps. A region that exceeds one gives leadership to another.
const (
	promoteWithin = 10 * time.Second
	drainWithin   = 5 * time.Second
	closeWait     = 100 * time.Millisecond
	proveWithin   = 5 * time.Second
	handOverWait  = time.Second // time for transactions in flight to end by themselves in a planned transfer
)

// suspenseLook is how often a shard looks whether its commits are effective, while clients
// are shut out because of them.
const suspenseLook = 200 * time.Millisecond

// govern moves the database between its roles. No other goroutine runs SQL that does.
func (se *session) govern(ctx context.Context) error {
	if se.isMain() {
		if err := se.prepare(ctx); err != nil {
			return endOf(ctx, err)
		}
	} else if err := se.await(ctx, func() bool { return se.synchronous }); err != nil {
		return nil
	}
	// Learn everything that is known to be chosen first, because all decisions below
	// depend on it.
	for _, s := range se.all() {
		known, _ := s.group.Chosen()
		if err := se.await(ctx, func() bool { return s.learned >= known }); err != nil {
			return nil
		}
	}
	electable := false
	var seen stance
	// Main's shard also looks after folded ones.
	turns := se.onTurns(func() bool { return se.isMain() || se.stance() != seen })
	defer se.unwatch(turns)
	for {
		if se.isMain() && se.ctl.IsClosed() { // a cancelled step has closed the connection
			return errors.New("the control connection to PostgreSQL is closed")
		}
		if se.uncertain != nil {
			return se.uncertain
		}
		statusChanged := se.group.StatusChanged()
		status := se.group.Status()
		se.mu.Lock()
		now := se.stance()
		seen = now
		se.mu.Unlock()
		leads := status.Role == paxosgroup.Leader && now.term == status.Ballot && now.own
		proposing := now.proposing == status.Ballot && !now.unproposed || !now.restart.IsZero()
		shut := now.shut && (now.settled && now.unresolved == 0 || leads && proposing && now.open)

		var err error
		var again <-chan time.Time
		switch {
		case now.divergent != "":
			if !se.isMain() { // which closes the database
				<-ctx.Done()
				return nil
			}
			if err := se.finish(ctx); err != nil && ctx.Err() == nil {
				se.log.Warn("commits of other shards may be discarded too", "err", err)
			}
			return se.quarantine(ctx)
		case shut:
			var known bool
			if known, err = se.reveal(ctx); known {
				continue
			}
			again = time.After(suspenseLook)
		case leads && proposing && now.open:
			// Leading: nothing to do until that changes, but finish what another leader
			// has begun.
			se.mu.Lock()
			closed := se.closedShard()
			se.mu.Unlock()
			if closed != nil && se.isMain() {
				err = se.fold(ctx, closed, status.Ballot)
			}
			if se.isMain() && len(se.all()) > 1 {
				again = time.After(closedLook)
			}
		case leads && now.lineage && now.mayOpen:
			err = se.renew(ctx, status.Ballot)
		case !now.lineage && now.unresolved > 0:
			se.set(func() {
				se.diverge(diagnosis.Counted(now.unresolved, "transaction") + " committed here had not reached a majority when another region took over")
			})
			continue
		case (!now.lineage || !now.mayOpen && !proposing) && (!now.settled || now.open):
			err = se.settle(ctx)
		case !now.lineage && status.Role == paxosgroup.Leader && now.mayOpen: // its opening entry may not be chosen yet
			err = se.promote(ctx, status.Ballot)
		}
		if err != nil {
			return endOf(ctx, err)
		}
		if ready := se.ready(); ready != electable {
			electable = ready
			se.group.SetElectable(ready)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-statusChanged:
		case <-turns.woken:
		case <-again:
		case r := <-se.requests:
			r.done <- r.do(ctx)
		}
	}
}

// stance is all that govern decides by, beside the status of the group.
type stance struct {
	state, divergent, conflict   string
	term, proposing, restart     paxosgroup.Ballot
	own                          bool // the term is this database's
	lineage, settled, open, shut bool
	unproposed, synchronous      bool
	apart, mayOpen               bool
	decided                      paxosgroup.Slot
	unresolved                   int
}

// stance returns the present one. The caller holds mu.
func (se *session) stance() stance {
	return stance{
		state: se.state, divergent: se.divergent, conflict: se.conflict,
		term: se.term.ballot, proposing: se.proposing, restart: se.restart,
		own:     se.term.incarnation == se.incarnation,
		lineage: se.lineage(), settled: se.settled, open: se.open, shut: se.shut[se.Shard],
		unproposed: se.unproposed, synchronous: se.synchronous,
		apart: se.apart(), mayOpen: se.isMain() || se.placed.MayOpen(),
		decided: se.placed.Decided, unresolved: se.unresolved(),
	}
}

// prepare makes the server wait for the sidecar in every COMMIT.
func (se *session) prepare(ctx context.Context) error {
	if err := se.await(ctx, func() bool { return se.stream != nil }); err != nil {
		return nil
	}
	se.mu.Lock()
	shut := len(se.shut) > 0
	se.mu.Unlock()
	if shut {
		// An earlier session closed the database, because it may hold commits that must
		// not be read. All our connections are open, so it stays closed to everyone
		// else until that is settled.
		if err := se.shutOut(ctx); err != nil {
			return err
		}
	}
	err := se.makeSynchronous(ctx)
	if err != nil && ctx.Err() == nil {
		// COMMIT may no longer wait for the sidecar: stop writes.
		err = errors.Join(err, se.closeAll(ctx, se.ctl))
	}
	return err
}

// ready reports whether this database could lead.
func (se *session) ready() bool {
	se.mu.Lock()
	defer se.mu.Unlock()
	return se.divergent == "" && se.conflict == "" && se.synchronous && (se.settled || se.lineage())
}

// closeFence closes the fence with the newest ballot known.
func (se *session) closeFence(ctx context.Context, conn *pgx.Conn) error {
	fence, err := catalog.ReadFence(ctx, conn, se.name)
	if err != nil {
		return err
	}
	b := paxosgroup.Ballot{Counter: uint64(fence.Counter), Replica: paxosgroup.ReplicaID(fence.Replica)}
	se.mu.Lock()
	if b.Less(se.term.ballot) {
		b = se.term.ballot
	}
	se.mu.Unlock()
	if err := se.closeGates(ctx, conn, b, closeWait); err != nil {
		return fmt.Errorf("close the fence: %w", err)
	}
	return nil
}

// settle closes the database after another region has opened a term, and finds out
// whether it holds commits that are not effective. Replay begins only after that.
func (se *session) settle(ctx context.Context) error {
	se.mu.Lock()
	lost := se.open || se.unresolved() > 0
	rests := !se.apart() // main's leader moves its gate
	se.state, se.settled = admin.StateDemoting, false
	se.proposing, se.restart = paxosgroup.Ballot{}, paxosgroup.Ballot{}
	se.turn()
	se.mu.Unlock()
	if lost {
		// The term was lost without a hand-over. Clients may wait in COMMIT for
		// transactions that will never be effective, and terminating such a client
		// makes its rows visible to others. So no client may read before it is known
		// that there are none.
		if err := se.shutOut(ctx); err != nil {
			return fmt.Errorf("settle: %w", err)
		}
	}
	if !rests {
		err := se.control(ctx, func(ctx context.Context, conn *pgx.Conn) error {
			if err := se.closeFence(ctx, conn); err != nil {
				return err
			}
			return se.endWriters(ctx, conn)
		})
		if err != nil {
			return fmt.Errorf("settle: %w", err)
		}
	}
	se.set(func() { se.open = false })
	if err := se.captureAll(ctx); err != nil {
		return err
	}
	se.mu.Lock()
	clean := se.divergent == "" && se.unresolved() == 0 && se.intact()
	se.mu.Unlock()
	if !clean {
		return nil // govern finds out why
	}
	if err := se.setReadOnlyDefault(ctx, true); err != nil {
		return err
	}
	shut, err := se.emptyUnlogged(ctx)
	if err != nil {
		return fmt.Errorf("settle: %w", err)
	}
	lost = lost || shut
	if err := se.followMarks(ctx); err != nil {
		return err
	}
	if lost {
		// Clients that waited in COMMIT for another shard were terminated too. Its rows
		// are visible now, and may still be lost.
		se.set(func() {
			for _, s := range se.shards {
				if s.unresolved() > 0 {
					se.keepShut(s)
				}
			}
		})
	}
	if err := se.letIn(ctx); err != nil {
		return err
	}
	se.mu.Lock()
	se.settled, se.state = true, admin.StateFollowing
	se.confirm()
	se.turn()
	se.mu.Unlock()
	se.rehearse(ctx)
	return nil
}

// rehearse warms up the control connection for a promotion, during which no client can
// write. It may fail, because replay changes tables at the same time.
func (se *session) rehearse(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, promoteWithin)
	defer cancel()
	if !se.isMain() {
		return
	}
	err := errors.Join(sequence.Rehearse(ctx, se.ctl), catalog.RehearseOpening(ctx, se.ctl, se.name))
	if err != nil {
		se.log.Debug("promotion rehearsal failed", "err", err)
	}
}

// intact reports whether the server still has every effective commit of this
// incarnation. If not, it was restored or rolled back, and the database is condemned. A
// rollback also resets the replication slot's position, which was read before the
// stream began: the server must have sent every effective commit after it again. This
// is checked once per session, when all WAL that existed at its start has been
// captured; later commits come from that WAL anyway. The caller holds mu.
func (se *session) intact() bool {
	if !se.looking {
		return true
	}
	if se.flushed < se.redelivered || slices.ContainsFunc(se.shards, func(s *Shard) bool { return !s.own.allIn(se.redelivered, se.seen) }) {
		se.condemn(fmt.Sprintf("the server's WAL (up to %s when the sidecar connected) lacks effective commits of this database, the last of which ends at %s: it was restored or replaced", se.flushed, se.effectiveLSN))
		return false
	}
	se.looking, se.seen = false, nil
	return true
}

// nudge commits a bookkeeping message, so that the walsender reports a position after
// everything committed earlier. It returns the position just below that commit's end.
func (se *session) nudge(ctx context.Context) (lsn entry.LSN, err error) {
	err = se.control(ctx, func(ctx context.Context, conn *pgx.Conn) (err error) {
		lsn, err = nudge(ctx, conn)
		return err
	})
	return lsn, err
}

func nudge(ctx context.Context, conn *pgx.Conn) (lsn entry.LSN, err error) {
	if err := conn.QueryRow(ctx, "SELECT pg_logical_emit_message(true, $1, 'nudge')::text", entry.LocalPrefix).Scan(&lsn); err != nil {
		return 0, fmt.Errorf("write a bookkeeping message: %w", err)
	}
	return lsn, nil
}

// renew continues in a new term of this region, if no other region's term came since
// the fence was last opened: what was captured and not chosen is proposed again. If the
// fence is closed, because the server crashed or was restarted, it opens only when all
// that the server had committed is effective.
func (se *session) renew(ctx context.Context, ballot paxosgroup.Ballot) error {
	_, err := se.whileLeading(ctx, ballot, func(ctx context.Context) error { return se.goOn(ctx, ballot) })
	return err
}

func (se *session) goOn(ctx context.Context, ballot paxosgroup.Ballot) error {
	begun := time.Now()
	se.mu.Lock()
	opened, looking, open := se.term.slot, se.looking, se.open
	se.mu.Unlock()
	if looking {
		if err := se.captureAll(ctx); err != nil {
			return err
		}
	}
	se.mu.Lock()
	intact := se.divergent == "" && se.intact()
	se.mu.Unlock()
	if !intact {
		return nil // govern finds out why
	}
	if err := se.await(ctx, func() bool { return se.applied >= opened }); err != nil {
		return fmt.Errorf("apply everything below slot %d: %w", opened, err)
	}
	se.mu.Lock()
	suspense := se.unresolved() > 0
	se.mu.Unlock()
	if !suspense { // else govern lets clients in when the outcome is known
		if err := se.letIn(ctx); err != nil {
			return err
		}
	}
	// An earlier session may have proposed commits in this same term whose outcome is
	// still open. None may be proposed again before it is known, or it could be in the
	// term twice.
	err := se.await(ctx, func() bool {
		return se.proposedIn != ballot || se.term.ballot != ballot || se.term.number >= se.proposedAs
	})
	if err != nil {
		return fmt.Errorf("learn what was proposed earlier: %w", err)
	}
	se.mu.Lock()
	if se.term.ballot != ballot {
		se.mu.Unlock()
		return nil // deposed in the meantime: settle comes next
	}
	if se.tracker == nil {
		se.tracker, se.sequences = sequence.NewTracker(), true
	}
	se.settled = false
	if se.unproposed || se.unresolved() > 0 {
		se.restart = ballot
	} else {
		se.proposing = ballot
	}
	if open {
		// Leave the fence as it is: changing it takes a lock that is held by clients
		// waiting in COMMIT for this very term.
		se.state = admin.StateLeading
	}
	se.turn()
	se.mu.Unlock()
	if open {
		se.logLeadingAgain(ballot, begun)
		return se.openMissing(ctx, ballot)
	}
	if err := se.await(ctx, func() bool { return se.restart.IsZero() }); err != nil {
		return fmt.Errorf("propose again what was not chosen: %w", err)
	}
	if err := se.captureAll(ctx); err != nil {
		return err
	}
	if err := se.await(ctx, func() bool { return se.unresolved() == 0 || se.divergent != "" || se.unproposed }); err != nil {
		return fmt.Errorf("earlier commits do not become effective: %w", err)
	}
	se.mu.Lock()
	clean := se.divergent == "" && !se.unproposed && se.unresolved() == 0 && se.term.ballot == ballot
	se.mu.Unlock()
	if !clean {
		return nil // govern finds out why
	}
	// A crash has emptied what transactions take their ids from.
	err = se.control(ctx, func(ctx context.Context, conn *pgx.Conn) error {
		return catalog.PublishApplied(ctx, conn, se.name, uint64(opened))
	})
	if err != nil {
		return err
	}
	if err := se.openFence(ctx, ballot, 0); err != nil {
		return err
	}
	se.set(func() { se.state = admin.StateLeading })
	se.logLeadingAgain(ballot, begun)
	return nil
}

// captureAll returns when everything committed so far has been captured.
func (se *session) captureAll(ctx context.Context) error {
	end, err := se.nudge(ctx)
	if err != nil {
		return err
	}
	return se.capturedTo(ctx, end)
}

func (se *session) capturedTo(ctx context.Context, end entry.LSN) error {
	if err := se.await(ctx, func() bool { return se.captured >= end || se.divergent != "" }); err != nil {
		return fmt.Errorf("capture everything up to %s: %w", end, err)
	}
	return nil
}

// whileLeading runs a step that requires leadership in the given ballot, and reports
// whether it finished. If it does not get on, or another region could take writes earlier,
// leadership goes there.
func (se *session) whileLeading(ctx context.Context, ballot paxosgroup.Ballot, step func(context.Context) error) (done bool, err error) {
	stepCtx, cancel := context.WithCancel(ctx)
	defer cancel()
	still := func() bool {
		st := se.group.Status()
		return st.Role == paxosgroup.Leader && st.Ballot == ballot
	}
	var watch sync.WaitGroup
	var up *givesUp
	if !se.alone() {
		watch.Go(func() {
			if up = se.untilGivenUp(stepCtx); up != nil {
				cancel()
			}
		})
	}
	watch.Go(func() { // losing the term cancels the step
		for {
			changed := se.group.StatusChanged()
			if !still() {
				cancel()
				return
			}
			select {
			case <-stepCtx.Done():
				return
			case <-changed:
			}
		}
	})
	err = step(stepCtx)
	cancel()
	watch.Wait()
	switch {
	case err == nil:
		return true, nil
	case ctx.Err() != nil:
		return false, ctx.Err()
	case !still():
		return false, nil
	case up == nil && errors.Is(err, context.DeadlineExceeded):
		up = &givesUp{why: notOpened}
	}
	if up == nil {
		return false, err
	}
	se.log.Warn("database is not open for writes: giving up leadership", "reason", string(up.why), "err", err)
	se.stepDown(ctx, ballot, up)
	return false, nil
}

// quarantine closes the database: no client reads what will be discarded, and no client
// that waits in COMMIT is told success.
func (se *session) quarantine(ctx context.Context) error {
	se.mu.Lock()
	why, rewind := se.divergent, se.rewindable && se.cfg.Rewind.RowsMax > 0
	from, shards := se.firstUnresolved(), se.shards
	for _, s := range shards {
		s.state, s.proposing = admin.StateRepairing, paxosgroup.Ballot{}
	}
	se.held = true
	se.turn()
	se.mu.Unlock()
	for _, s := range shards {
		s.group.SetElectable(false)
		s.group.Resign(paxosgroup.Reason("its database must be repaired or re-seeded: " + why))
	}
	// Record durably that the database stays closed. It stays closed even while there
	// is no disk space for the record.
	mark, end := se.member.MarkReplace, pgserver.ErrReplace
	if rewind {
		mark, end = func(why string) error { return se.member.MarkRewind(why, from) }, errRewind
	}
	if err := errors.Join(mark(why), se.shutOut(ctx)); err != nil {
		return err
	}
	return end
}
