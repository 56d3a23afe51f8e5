package shard

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/replication/sequence"
	"quorate/sidecar/cluster/role"
	"quorate/sidecar/cluster/succession"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/diagnosis"
	"quorate/sidecar/status/health"
)

// Time limits of the steps. A region that exceeds one gives leadership to another.
const (
	promoteWithin = succession.StepWithin
	DrainWithin   = 5 * time.Second
	closeWait     = 100 * time.Millisecond
	handOverWait  = time.Second // time for transactions in flight to end by themselves in a planned transfer
	// stepWithin bounds a step that only asks the server or a majority. backlogWithin bounds one whose time grows with the WAL or the log.
	stepWithin    = time.Minute
	backlogWithin = 10 * time.Minute
)

// suspenseLook is how often a shard looks whether its commits are effective, while clients
// are shut out because of them.
const suspenseLook = 200 * time.Millisecond

// ErrDivergent ends RunRoles: the database must be repaired or replaced.
var ErrDivergent = errors.New("the database does not match the log")

// RunRoles moves the database between its roles in this shard, once COMMIT is known to wait. No other goroutine
// runs SQL that changes the role.
func (se *Session) RunRoles(ctx context.Context) error {
	if err := se.mu.Await(ctx, func() bool { return se.database.Synchronous() }); err != nil {
		return nil
	}
	if err := se.set.health.Watch(ctx, health.Start, se.learnChosen); err != nil {
		return endOf(ctx, err)
	}
	electable := false
	var withdrawn withdrawal
	var seen stance
	// Main's shard also looks after folded ones.
	turns := se.mu.Watch(func() bool { return se.shard.IsMain() || se.stance() != seen })
	defer se.mu.Unwatch(turns)
	for {
		if err := se.betweenSteps(ctx); err != nil {
			return endOf(ctx, err)
		}
		statusChanged := se.group.StatusChanged()
		status := se.group.Status()
		se.mu.Lock()
		now := se.stance()
		seen = now
		se.mu.Unlock()
		in := now.inputs
		in.Elected, in.Ballot = status.Role == paxosgroup.Leader, status.Ballot

		var err error
		var again <-chan time.Time
		next := role.Next(in)
		if next != role.Wait {
			withdrawn = withdrawal{}
		}
		switch next {
		case role.Quarantine:
			return ErrDivergent
		case role.Admit:
			var known bool
			if known, err = se.reveal(ctx); known {
				continue
			}
			again = time.After(suspenseLook)
		case role.Lead:
			if se.shard.IsMain() && len(se.set.All()) > 1 {
				err = se.foldClosed(ctx, in.Ballot)
				again = time.After(closedLook)
			}
		case role.Wait:
			if status.Leader == 0 {
				again, err = withdrawn.step(ctx, se, in)
			}
		case role.Resume:
			err = se.renew(ctx, in.Ballot)
		case role.Diverge:
			se.mu.Update(func() {
				se.database.MarkForRepair(diagnosis.Counted(in.Unresolved, "transaction") + " committed here had not reached a majority when another region took over")
			})
			continue
		case role.Settle:
			err = se.set.health.Watch(ctx, health.Demotion, se.settle)
		case role.Promote:
			err = se.promote(ctx, in.Ballot)
		}
		var joins <-chan time.Time
		if err == nil && (next == role.Lead || next == role.Wait || next == role.Settle) {
			joins, err = se.tendJoins(ctx)
		}
		if err != nil {
			return endOf(ctx, err)
		}
		unfit, fitChanged := se.set.transactionIDs().Unfit()
		profileChanged := se.set.Profiles().Changed()
		awaitsCopies := se.set.awaitsCopies()
		if awaitsCopies {
			again = time.After(copiesLook)
		}
		if ready := se.ready() && !awaitsCopies && !se.set.Profiles().StaleIndexes() && (!unfit || now.inputs.Lineage); ready != electable {
			electable = ready
			se.group.SetElectable(ready)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-statusChanged:
		case <-fitChanged:
		case <-profileChanged:
		case <-turns.Woken():
		case <-again:
		case <-joins:
		case r := <-se.requests:
			if err := se.betweenSteps(ctx); err != nil {
				r.done <- errSessionEnded
				return endOf(ctx, err)
			}
			r.done <- r.do(ctx)
		}
	}
}

// learnChosen returns when everything that is known to be chosen is learned. All decisions of RunRoles depend on that.
func (se *Session) learnChosen(ctx context.Context) error {
	health.WaitFor(ctx, "its log to be read", backlogWithin)
	for _, s := range se.set.All() {
		known, _ := s.group.Chosen()
		if err := se.mu.Await(ctx, func() bool { return s.view.learned >= known }); err != nil {
			return fmt.Errorf("learn the log of shard %s up to slot %d: %w", s.name, known, err)
		}
	}
	return nil
}

// stance holds the state whose change wakes RunRoles, beside the status of the group.
type stance struct {
	inputs  role.Inputs // without the inputs from the group
	state   State
	decided paxosgroup.Slot // the slot of the last placement or join
}

// stance returns the present stance. The caller holds mu.
func (se *Session) stance() stance {
	s, db := se.shard, se.database
	return stance{state: s.role.state, decided: max(s.placed.Decided, s.placed.Joins.Last()), inputs: role.Inputs{
		Term: s.view.term.ballot, OwnTerm: s.view.term.incarnation == db.Incarnation(),
		Lineage: s.NoForeignTermSinceOpen(), MayOpen: se.set.Directory().MayOpen(s),
		Proposing: s.role.proposing, Restarting: !s.role.restart.IsZero(), Unproposed: s.account.Unproposed, Unresolved: s.Unresolved(),
		Open: s.role.open, Settled: s.role.settled, Blocked: db.BlockedBy(s),
		Synchronous: db.Synchronous(), Conflict: s.role.conflict != "", Divergent: db.Divergence() != "",
	}}
}

// ready reports whether this database could lead.
func (se *Session) ready() bool {
	se.mu.Lock()
	defer se.mu.Unlock()
	return role.Electable(se.stance().inputs)
}

// CloseFence closes the fence with the newest ballot known.
func (se *Session) CloseFence(ctx context.Context, conn *pgx.Conn) error {
	se.mu.Lock()
	b := se.view.term.ballot
	se.mu.Unlock()
	b, err := se.newestBallot(ctx, conn, b)
	if err != nil {
		return err
	}
	if err := se.closeGates(ctx, conn, b, closeWait); err != nil {
		return fmt.Errorf("close the fence: %w", err)
	}
	return nil
}

// settle closes the database after another region has opened a term, and finds out
// whether it holds commits that are not effective. Replay begins only after that.
func (se *Session) settle(ctx context.Context) error {
	se.mu.Lock()
	lost := se.role.open || se.shard.Unresolved() > 0
	closes := se.set.Directory().ClosesGate(se.shard)
	se.shard.beginDemotion()
	se.mu.WakeWatchers()
	se.mu.Unlock()
	health.WaitFor(ctx, "the sessions of clients to end, and the fence to close", stepWithin)
	if lost {
		// The term was lost without a hand-over. Clients may wait in COMMIT for
		// transactions that will never be effective, and terminating such a client
		// makes its rows visible to others. So no client may read before it is known
		// that there are none.
		if err := se.conn.BlockClients(ctx, se.shard); err != nil {
			return fmt.Errorf("settle: %w", err)
		}
	}
	if closes {
		err := se.Control(ctx, func(ctx context.Context, conn *pgx.Conn) error {
			if err := se.CloseFence(ctx, conn); err != nil {
				return err
			}
			return se.endWriters(ctx, conn)
		})
		if err != nil {
			return fmt.Errorf("settle: %w", err)
		}
	}
	se.mu.Update(se.shard.FenceClosed)
	if err := se.captureAll(ctx); err != nil {
		return err
	}
	se.mu.Lock()
	clean := se.database.Divergence() == "" && se.shard.Unresolved() == 0 && se.conn.Intact()
	se.mu.Unlock()
	if !clean {
		return nil // RunRoles finds out why
	}
	health.WaitFor(ctx, "PostgreSQL to make transactions read-only by default", stepWithin)
	if err := se.conn.SetReadOnlyDefault(ctx, se, true); err != nil {
		return err
	}
	if err := se.endDirectClients(ctx); err != nil {
		return fmt.Errorf("settle: %w", err)
	}
	health.WaitFor(ctx, "the locks on its unlogged tables and sequences", backlogWithin)
	shut, err := se.EmptyUnlogged(ctx)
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
		se.mu.Update(func() {
			for _, s := range se.set.running {
				if s.Unresolved() > 0 {
					se.database.KeepBlocked(s)
				}
			}
		})
	}
	health.WaitFor(ctx, "PostgreSQL to admit clients again", stepWithin)
	if err := se.conn.AdmitClients(ctx, se.shard); err != nil {
		return err
	}
	se.mu.Lock()
	se.shard.follow()
	se.database.Confirm()
	se.mu.WakeWatchers()
	se.mu.Unlock()
	se.rehearse(ctx)
	return nil
}

// rehearse warms up the control connection for a promotion, during which no client can
// write. It may fail, because replay changes tables at the same time.
func (se *Session) rehearse(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, promoteWithin)
	defer cancel()
	if !se.shard.IsMain() {
		return
	}
	if err := catalog.RehearseOpening(ctx, se.ctl, se.shard.name); err != nil {
		se.log.Debug("promotion rehearsal failed", "err", err)
	}
}

// Nudge commits a bookkeeping message, so that the walsender reports a position after
// everything committed earlier. It returns the position just below that commit's end.
func (se *Session) Nudge(ctx context.Context) (lsn entry.LSN, err error) {
	err = se.Control(ctx, func(ctx context.Context, conn *pgx.Conn) (err error) {
		lsn, err = catalog.Nudge(ctx, conn)
		return err
	})
	return lsn, err
}

// renew continues in a new term of this region, if no other region's term came since
// the fence was last opened: what was captured and not chosen is proposed again. If the
// fence is closed, because the server crashed or was restarted, it opens only when all
// that the server had committed is effective.
func (se *Session) renew(ctx context.Context, ballot paxosgroup.Ballot) error {
	_, err := se.whileLeading(ctx, ballot, func(ctx context.Context) error { return se.resumeLeading(ctx, ballot) })
	return err
}

func (se *Session) resumeLeading(ctx context.Context, ballot paxosgroup.Ballot) error {
	begun := time.Now()
	se.mu.Lock()
	opened, looking, open := se.view.term.slot, se.set.ledger.Looking, se.role.open
	se.mu.Unlock()
	if looking {
		if err := se.captureAll(ctx); err != nil {
			return err
		}
	}
	se.mu.Lock()
	intact := se.database.Divergence() == "" && se.conn.Intact()
	se.mu.Unlock()
	if !intact {
		return nil // RunRoles finds out why
	}
	health.WaitFor(ctx, "its database to apply the log, and for the outcome of its earlier commits", backlogWithin)
	if err := se.mu.Await(ctx, func() bool { return se.role.applied >= opened }); err != nil {
		return fmt.Errorf("apply everything below slot %d: %w", opened, err)
	}
	se.mu.Lock()
	suspense := se.shard.Unresolved() > 0
	se.mu.Unlock()
	if !suspense { // else RunRoles lets clients in when the outcome is known
		if err := se.conn.AdmitClients(ctx, se.shard); err != nil {
			return err
		}
	}
	// An earlier session may have proposed commits in this same term whose outcome is
	// still open. None may be proposed again before it is known, or it could be in the
	// term twice.
	err := se.mu.Await(ctx, func() bool {
		return !se.shard.account.InFlight(ballot, se.view.term.ballot, se.view.term.number)
	})
	if err != nil {
		return fmt.Errorf("learn what was proposed earlier: %w", err)
	}
	se.mu.Lock()
	if se.view.term.ballot != ballot {
		se.mu.Unlock()
		return nil // deposed in the meantime: settle comes next
	}
	se.changeTrackers(func(_ entry.Database, t *sequence.Tracker) *sequence.Tracker { return cmp.Or(t, sequence.NewTracker()) })
	se.needSamples()
	se.shard.ResumeTerm(ballot)
	if open {
		// Leave the fence as it is: changing it takes a lock that is held by clients
		// waiting in COMMIT for this very term.
		se.shard.Lead()
	}
	se.mu.WakeWatchers()
	se.mu.Unlock()
	if open {
		if err := se.skipLostValues(ctx, ballot, true); err != nil {
			return err
		}
		if err := se.doubtKeys(ctx, ballot); err != nil {
			return err
		}
		// While this shard did not lead, another one may have settled, or the region may have withdrawn.
		if err := se.conn.SetReadOnlyDefault(ctx, se, false); err != nil {
			return err
		}
		se.logLeadingAgain(ballot, begun)
		return se.openMissing(ctx, ballot)
	}
	if err := se.mu.Await(ctx, func() bool { return se.role.restart.IsZero() }); err != nil {
		return fmt.Errorf("propose again what was not chosen: %w", err)
	}
	if err := se.captureAll(ctx); err != nil {
		return err
	}
	health.WaitFor(ctx, "its earlier commits to reach a majority", backlogWithin)
	if err := se.mu.Await(ctx, func() bool {
		return se.shard.Unresolved() == 0 || se.database.Divergence() != "" || se.shard.account.Unproposed
	}); err != nil {
		return fmt.Errorf("earlier commits do not become effective: %w", err)
	}
	se.mu.Lock()
	clean := se.database.Divergence() == "" && !se.shard.account.Unproposed && se.shard.Unresolved() == 0 && se.view.term.ballot == ballot
	se.mu.Unlock()
	if !clean {
		return nil // RunRoles finds out why
	}
	// A crash has erased the published slot, which quorate.transaction_id names.
	err = se.Control(ctx, func(ctx context.Context, conn *pgx.Conn) error {
		return catalog.PublishApplied(ctx, conn, se.shard.name, uint64(opened))
	})
	if err != nil {
		return err
	}
	if err := se.openFenceAgain(ctx, ballot); err != nil {
		return err
	}
	se.mu.Update(se.shard.Lead)
	se.logLeadingAgain(ballot, begun)
	return nil
}

// captureAll returns when everything committed so far has been captured.
func (se *Session) captureAll(ctx context.Context) error {
	health.WaitFor(ctx, "PostgreSQL to decode its WAL, which begins at the oldest open transaction", backlogWithin)
	end, err := se.Nudge(ctx)
	if err != nil {
		return err
	}
	return se.capturedTo(ctx, end)
}

func (se *Session) capturedTo(ctx context.Context, end entry.LSN) error {
	if err := se.mu.Await(ctx, func() bool { return se.set.ledger.Captured >= end || se.database.Divergence() != "" }); err != nil {
		return fmt.Errorf("capture everything up to %s: %w", end, err)
	}
	return nil
}

// whileLeading runs a step that requires leadership in the given ballot, and reports whether it finished. If the
// step times out, or another region could take writes earlier, this region gives up its leadership.
func (se *Session) whileLeading(ctx context.Context, ballot paxosgroup.Ballot, step func(context.Context) error) (done bool, err error) {
	if se.set.Profiles().StaleIndexes() { // a leader keeps its ballot through a quick restart of its server
		se.stepDown(ctx, ballot, &succession.Withdrawal{Cause: succession.Failure, Why: admin.UnfitIndexes})
		return false, nil
	}
	counted, steps := health.CountWaits(ctx)
	stepCtx, cancel := context.WithCancel(counted)
	defer cancel()
	still := func() bool {
		st := se.group.Status()
		return st.Role == paxosgroup.Leader && st.Ballot == ballot
	}
	var watch sync.WaitGroup
	var up *succession.Withdrawal
	if !se.shard.Alone() {
		watch.Go(func() {
			if up = se.untilGivenUp(stepCtx, steps); up != nil {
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
	err = se.set.health.Watch(stepCtx, health.Promotion, step)
	cancel()
	watch.Wait()
	switch {
	case err == nil:
		se.shard.transfers.withdrawals = 0
		return true, nil
	case ctx.Err() != nil:
		return false, ctx.Err()
	case !still():
		return false, nil
	case up == nil && errors.Is(err, context.DeadlineExceeded):
		up = &succession.Withdrawal{Cause: succession.Failure, Why: "its database did not open for writes: one step reached its limit"}
	}
	if up == nil {
		return false, err
	}
	se.log.Warn("database is not open for writes: giving up leadership", "reason", string(up.Why), "err", err)
	if up.Cause == succession.SlowPromotion {
		se.shard.transfers.withdrawals++
	}
	se.stepDown(ctx, ballot, up)
	return false, nil
}

// reveal lets clients in again if the shard's commits are all known to be effective. They
// were shut out because of another shard, see settle.
func (se *Session) reveal(ctx context.Context) (known bool, err error) {
	end, err := se.Nudge(ctx)
	if err != nil {
		return false, err
	}
	// The term may be lost meanwhile, and RunRoles has to see that.
	waiting, cancel := context.WithTimeout(ctx, suspenseLook)
	defer cancel()
	known = se.mu.Await(waiting, func() bool { return se.set.ledger.Captured >= end && se.shard.Unresolved() == 0 }) == nil
	if known {
		err = se.conn.AdmitClients(ctx, se.shard)
	}
	return known && err == nil, err
}

// withdrawalLook is how often a former leader that hears of no leader checks whether it should turn drivers away.
const withdrawalLook = 500 * time.Millisecond

// withdrawal makes a former leader read-only by default, so that drivers with a list of hosts pass it over. Settling
// does that too, but a region that was removed or replaced never learns the term for which it would settle. The zero
// value stands for a region which has just begun to wait.
type withdrawal struct {
	since time.Time // when the region was first seen without a leader
	done  bool
}

// step checks once, while the region waits and knows no leader. again says when to check next, and is nil if there is no need.
func (w *withdrawal) step(ctx context.Context, se *Session, in role.Inputs) (again <-chan time.Time, err error) {
	if w.done || !in.Lineage || !in.MayOpen || se.shard.others == nil {
		return nil, nil
	}
	if w.since.IsZero() {
		w.since = time.Now()
	}
	// Behind an open fence commits wait for a majority, which may return. A closed one refuses them anyway.
	if time.Since(w.since) < withdrawalLook || in.Open && !se.shard.others.Supplanted() {
		return time.After(withdrawalLook), nil
	}
	w.done = true
	return nil, se.conn.SetReadOnlyDefault(ctx, se, true)
}

// endDirectClients ends the direct sessions in a region that has led and now leads no shard, as the switchover of a primary does.
// Otherwise a listener would wait for ever, and a pool would go on handing out sessions that cannot write.
func (se *Session) endDirectClients(ctx context.Context) error {
	se.mu.Lock()
	hasLed := se.role.hasLed
	se.mu.Unlock()
	if !hasLed || se.shard.LeadsAnother() {
		return nil
	}
	return se.inEachDatabase(ctx, func(ctx context.Context, _ entry.Database, conn *pgx.Conn) error {
		return catalog.EndDirectClients(ctx, conn, se.set.clients.Serves)
	})
}
