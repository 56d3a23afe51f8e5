package runner

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"quorate/paxosgroup"
)

// Group is the interface to one group. Its methods may be called from any goroutine.
type Group struct {
	runner *Runner
	engine *EngineGroup
	id     paxosgroup.GroupID

	status atomic.Pointer[paxosgroup.Status]
	failed atomic.Pointer[error] // nil unless it has failed

	mu            sync.Mutex    // the engine group's guard too
	chosenMoved   chan struct{} // nil if no goroutine is waiting
	statusChanged chan struct{} // nil if no goroutine is waiting

	// Belongs to the holder of the engine.
	brief       paxosgroup.Brief // as published
	publishedAt paxosgroup.Instant
	stale       bool // progress since the last publication
}

// moved wakes the goroutines that wait for chosen entries. Called with mu held.
func (g *Group) moved() {
	if g.chosenMoved != nil {
		close(g.chosenMoved)
		g.chosenMoved = nil
	}
}

// statusAgeMax is how old the progress in Status may be.
const statusAgeMax = 5 * time.Millisecond

// publish makes the core's status visible: changes that others wait for at once, and
// progress only from time to time, because each publication creates a new Status.
func (g *Group) publish(now paxosgroup.Instant) {
	brief := g.engine.core.Brief()
	turned := brief != g.brief || g.engine.failure != nil && g.failed.Load() == nil
	if !turned && now.Sub(g.publishedAt) < statusAgeMax && g.status.Load() != nil {
		if !g.stale {
			g.stale = true
			g.runner.stale = append(g.runner.stale, g)
		}
		return
	}
	s := g.engine.core.Status()
	g.status.Store(&s)
	if g.engine.failure != nil {
		g.failed.Store(&g.engine.failure)
	}
	g.brief, g.publishedAt, g.stale = brief, now, false
	if !turned {
		return
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.statusChanged != nil {
		close(g.statusChanged)
		g.statusChanged = nil
	}
}

// Status returns a snapshot of the replica. The fields announced by StatusChanged are
// current, the others at most 5 ms old. It costs one atomic load. The result is shared
// and must not be changed.
func (g *Group) Status() paxosgroup.Status { return *g.status.Load() }

// Failed returns a *FailedError if the group has stopped here because its part of the
// log is lost; otherwise nil. Status then shows it as a follower, and no longer
// changes. StatusChanged announces the failure.
func (g *Group) Failed() error {
	if err := g.failed.Load(); err != nil {
		return *err
	}
	return nil
}

// StatusChanged returns a channel that is closed when the group fails, at the next
// change of role, ballot, leader, membership, base or the judge's term, or when a lease
// begins or ends. Take the channel before you read Status.
func (g *Group) StatusChanged() <-chan struct{} {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.statusChanged == nil {
		g.statusChanged = make(chan struct{})
	}
	return g.statusChanged
}

// Chosen returns the highest slot up to which everything is chosen and readable, and a
// channel that is closed when that advances.
func (g *Group) Chosen() (paxosgroup.Slot, <-chan struct{}) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.chosenMoved == nil {
		g.chosenMoved = make(chan struct{})
	}
	return g.engine.history.Last, g.chosenMoved
}

// NeedsSnapshot reports whether this replica is behind the bases of all peers, so that
// only an image helps. StatusChanged does not announce it.
func (g *Group) NeedsSnapshot() bool { return g.engine.NeedsSnapshot() }

// Read returns consecutive chosen entries from slot from on with their verdicts:
// at least one, beyond it up to maxBytes of payload, and none if from is not
// chosen yet. It returns ErrCompacted if from is at or below the base. What it
// returns is shared and must not be changed.
func (g *Group) Read(from paxosgroup.Slot, maxBytes int) ([]paxosgroup.Delivered, error) {
	return g.engine.Read(from, maxBytes)
}

// BaseAt returns the base that an image of everything up to slot has.
func (g *Group) BaseAt(slot paxosgroup.Slot) (paxosgroup.Base, error) { return g.engine.BaseAt(slot) }

// SetElectable says whether the database could lead; see paxosgroup.
func (g *Group) SetElectable(ok bool) {
	g.runner.tell(func(now paxosgroup.Instant) { g.engine.SetElectable(now, ok) })
}

// SetStalled is EngineGroup.SetStalled.
func (g *Group) SetStalled(on bool) {
	g.runner.tell(func(now paxosgroup.Instant) { g.engine.SetStalled(now, on) })
}

// SetIncarnation sets the incarnation for openings.
func (g *Group) SetIncarnation(i paxosgroup.Incarnation) {
	g.runner.tell(func(paxosgroup.Instant) { g.engine.SetIncarnation(i) })
}

// SetUnsettled is EngineGroup.SetUnsettled.
func (g *Group) SetUnsettled(on bool) { g.engine.SetUnsettled(on) }

// SetApplied sets the slot that is applied here. Unless an opening waits for that, it costs two atomic operations.
func (g *Group) SetApplied(s paxosgroup.Slot) {
	if g.engine.SetApplied(s); g.engine.awaitsApplied.Load() {
		g.runner.tell(func(paxosgroup.Instant) { g.engine.engine.touch(g.engine) })
	}
}

// SetRanking sets who chooses the successor of a leader that resigns; see paxosgroup.
func (g *Group) SetRanking(rank paxosgroup.Ranking) {
	g.runner.tell(func(paxosgroup.Instant) { g.engine.core.SetRanking(rank) })
}

// Resign gives up leadership and lease. The other replicas learn why.
func (g *Group) Resign(why paxosgroup.Reason) {
	g.runner.tell(func(now paxosgroup.Instant) { g.engine.Resign(now, why) })
}

// ResignTo is Resign with a successor, which campaigns first.
func (g *Group) ResignTo(to paxosgroup.ReplicaID, why paxosgroup.Reason) {
	g.runner.tell(func(now paxosgroup.Instant) { g.engine.ResignTo(now, to, why) })
}

// Restart replaces everything at or below b.Slot by an image. It returns when that is
// recorded in order, possibly before it is flushed: everything that this replica sends
// from now on waits for that flush.
func (g *Group) Restart(ctx context.Context, b paxosgroup.Base) error {
	return g.runner.ask(ctx, func(now paxosgroup.Instant) error { return g.engine.Restart(now, b) })
}

// Truncate truncates the log up to a chosen slot; at or below the base it does nothing.
// It returns when that is recorded in order, possibly before it is flushed. Reading a
// truncated entry returns ErrCompacted, and a peer that requests one is told to load an
// image.
func (g *Group) Truncate(ctx context.Context, slot paxosgroup.Slot) error {
	return g.runner.ask(ctx, func(now paxosgroup.Instant) error { return g.engine.Truncate(now, slot) })
}

// Yield makes a leader stop using its lease, because it is about to hand over. It still
// leads and accepts proposals. Yield returns after 20 ms, when no reader acts on the
// lease any more, so that Transfer need not wait for that.
func (g *Group) Yield(ctx context.Context) error {
	var from paxosgroup.Instant
	err := g.runner.ask(ctx, func(now paxosgroup.Instant) error {
		from = g.engine.Yield(now, true)
		return nil
	})
	if err != nil {
		return err
	}
	select {
	case <-time.After(from.Sub(g.runner.cfg.Clock())):
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// Keep makes a leader use its lease again because it did not hand over after all.
func (g *Group) Keep() {
	g.runner.tell(func(now paxosgroup.Instant) { g.engine.Yield(now, false) })
}

// Transfer transfers leadership to another voter. It returns when that leads, or the
// reason that it does not. The other replicas learn why it was transferred.
func (g *Group) Transfer(ctx context.Context, to paxosgroup.ReplicaID, why paxosgroup.Reason) error {
	fail := func(err error) error {
		return fmt.Errorf("transfer leadership of group %d to replica %d: %w", g.id, to, err)
	}
	if err := g.runner.ask(ctx, func(now paxosgroup.Instant) error { return g.engine.Transfer(now, to, why) }); err != nil {
		return fail(err)
	}
	// The core gives up after two leases; the election needs additional time.
	ctx, cancel := context.WithTimeout(ctx, 4*g.LeaseDuration())
	defer cancel()
	deadline := g.runner.cfg.Clock().Add(2*g.LeaseDuration() + g.LeaseDuration()/4)
	for {
		changed := g.StatusChanged()
		s := g.Status()
		switch {
		case s.Leader == to && s.Role != paxosgroup.Leader:
			return nil
		case s.Role == paxosgroup.Leader && g.runner.cfg.Clock() > deadline:
			return fail(errors.New("it did not catch up in time, leadership stays here"))
		case s.Role != paxosgroup.Leader && s.Leader != 0 && s.Leader != s.ID:
			return fail(fmt.Errorf("replica %d was elected", s.Leader))
		}
		select {
		case <-changed:
		case <-time.After(g.LeaseDuration() / 4):
		case <-ctx.Done():
			return fail(context.Cause(ctx))
		}
	}
}

// couldLead reports whether a replica votes and has a database.
func couldLead(s paxosgroup.Status) bool {
	x, ok := s.Membership.Member(s.ID)
	return ok && x.Kind == paxosgroup.Voter
}

// ChangeMembership changes the membership to m, whose epoch is set here. It returns
// when the change is complete: m is in force, enough of its voters have it on disk, and
// the members that it leaves out are no longer needed. If it returns an error, a change
// that had begun is still completed by the next leader, unless it is undone (see the
// core's ProposeMembership).
func (g *Group) ChangeMembership(ctx context.Context, m paxosgroup.Membership) error {
	fail := func(err error) error { return fmt.Errorf("change membership of group %d: %w", g.id, err) }
	var epoch uint64
	err := g.runner.ask(ctx, func(now paxosgroup.Instant) error {
		epoch = g.engine.core.Status().Membership.Epoch
		err := g.engine.ChangeMembership(now, m)
		g.publish(now) // the change in progress must be visible below
		return err
	})
	if err != nil {
		return fail(err)
	}
	ctx, cancel := context.WithTimeoutCause(ctx, 8*g.LeaseDuration(), errors.New("too few of the new voters have it yet; the change continues"))
	defer cancel()
	for {
		changed := g.StatusChanged()
		switch s := g.Status(); {
		case s.Role != paxosgroup.Leader && s.Membership.Epoch > epoch && !s.Membership.Joint() && !couldLead(s):
			return nil // a leader that is left out leads until the change is done
		case s.Role != paxosgroup.Leader:
			return fail(&NotLeaderError{Leader: s.Leader, Ballot: s.Ballot})
		case s.Change != paxosgroup.ChangeNone:
		case s.Membership.Epoch > epoch:
			return nil
		default:
			return fail(errors.New("the new voters did not answer in time, or have much to fetch"))
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return fail(context.Cause(ctx))
		}
	}
}
