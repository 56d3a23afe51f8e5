package shard

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/sidecar/status/admin"
)

const (
	// closedMax is how long this region refuses writes before it hands over, or gives up and
	// takes them again.
	closedMax = 2 * time.Second
	// DrainMin is what is left of that at least for commits in flight.
	DrainMin = 500 * time.Millisecond
	// openedWithin is how long another region may take to open its term, once this one has
	// stepped down.
	openedWithin = 10 * time.Second
)

// handedOver is when the steps of a planned transfer happened on the old leader.
type handedOver struct {
	begun   time.Time // began to refuse writes
	drained time.Time // all commits in flight had ended
}

// keptError says why this region goes on leading after an attempt to hand over.
type keptError struct {
	region string
	err    error
}

func (e *keptError) Error() string {
	what := e.err.Error()
	if busy, ok := errors.AsType[*catalog.BusyError](e.err); ok {
		what = busy.Error()
	}
	return fmt.Sprintf("%v, because %s. Region %s takes writes again. Repeat the command when fewer clients write", admin.ErrNotTransferred, what, e.region)
}

func (e *keptError) Unwrap() []error { return []error{admin.ErrNotTransferred, e.err} }

// handOver performs a planned transfer: writes stop, commits in flight become
// effective, then the other region opens its term. If that takes too long, this region takes
// writes again. Unless ends is zero, the transactions that are still open at that time are ended.
func (se *Session) handOver(ctx context.Context, to paxosgroup.ReplicaID, why paxosgroup.Reason, ends time.Time) (handedOver, error) {
	var h handedOver
	se.mu.Lock()
	ballot := se.role.proposing
	se.mu.Unlock()
	if ballot.IsZero() {
		return h, &admin.NotLeaderError{Leader: se.shard.Leader()}
	}
	main := se.shard.IsMain()
	se.sweepUnreported(ctx)
	var may bool
	se.mu.Update(func() { may = se.shard.beginHandOver() })
	if !may {
		return h, fmt.Errorf("%w, because the database of region %s is about to be repaired, and the regions elect another leader: see paxosctl status", admin.ErrNotTransferred, se.cfg.Region)
	}
	if main {
		defer se.conn.DrainGlobals(false)
		se.conn.DrainGlobals(true)
	}
	leads := func() bool {
		st := se.group.Status()
		return st.Role == paxosgroup.Leader && st.Ballot == ballot
	}
	reopen := func(cause error) (handedOver, error) {
		se.group.Keep()
		if !leads() {
			return h, cause
		}
		if err := se.reopenFence(ctx, ballot); err != nil {
			se.mu.Update(se.shard.FenceClosed) // RunRoles opens it
			return h, errors.Join(cause, err)
		}
		se.mu.Update(se.shard.Lead)
		se.log.Warn("leadership not handed over: taking writes again", "took", time.Since(h.begun), "err", cause)
		return h, &keptError{se.cfg.Region, cause}
	}
	if err := se.group.Yield(ctx); err != nil {
		return reopen(fmt.Errorf("stop using the lease: %w", err))
	}
	h.begun = time.Now()
	until := h.begun.Add(closedMax)
	patience := catalog.Patience{Ends: ends, Until: until}
	if !ends.IsZero() {
		patience.Connect = func(ctx context.Context) (*pgx.Conn, error) { return se.Server().Connect(ctx, purpose.Transfer) }
	}
	if why == ShuttingDown { // there is no other chance
		until = h.begun.Add(DrainWithin)
		if err := se.Control(ctx, func(ctx context.Context, conn *pgx.Conn) error { return se.closeGates(ctx, conn, ballot, handOverWait) }); err != nil {
			return reopen(fmt.Errorf("close the fence: %w", err))
		}
	} else if err := se.yieldGates(ctx, ballot, patience); err != nil {
		return reopen(err)
	}
	se.mu.Update(se.shard.fenceYielded)
	if !ends.IsZero() && time.Until(until) < closedMax/2 { // transactions may have been ended, and not for nothing
		until = time.Now().Add(closedMax / 2)
	}
	if err := se.drainUntil(ctx, until); err != nil {
		return reopen(err)
	}
	if main {
		if err := se.conn.SealGlobals(ctx, until); err != nil {
			return reopen(err)
		}
	}
	if err := se.dropMargins(ctx, until); err != nil {
		return reopen(err)
	}
	h.drained = time.Now()
	handing, cancel := context.WithTimeout(ctx, max(time.Until(until), DrainMin))
	defer cancel()
	if err := se.group.Transfer(handing, to, why); err != nil && leads() {
		return reopen(fmt.Errorf("the region that should lead did not take over: %w", err))
	}
	opened, cancel := context.WithTimeout(ctx, openedWithin)
	defer cancel()
	if err := se.mu.Await(opened, func() bool { return ballot.Less(se.view.lastForeign) || ballot.Less(se.view.term.ballot) }); err != nil {
		return reopen(fmt.Errorf("the other region did not open its term: %w", err))
	}
	se.log.Info("leadership handed over", "peer_region", se.shard.Leader(), "drain", h.drained.Sub(h.begun), "took", time.Since(h.begun))
	return h, nil
}

// yieldGates closes the gates, and ends what could still write. Before it ends a session, all
// commits in flight are effective, so that the transfer does not fail because of them.
func (se *Session) yieldGates(ctx context.Context, ballot paxosgroup.Ballot, p catalog.Patience) error {
	counter, replica := int64(ballot.Counter), int64(ballot.Replica)
	var writers atomic.Bool
	err := se.Control(ctx, func(ctx context.Context, conn *pgx.Conn) error {
		gates := []*Shard{se.shard}
		if se.shard.IsMain() {
			gates = se.set.foldedNow()
		}
		for _, s := range gates {
			if err := s.gate(se.shard).Yield(ctx, conn, counter, replica, p); err != nil {
				return err
			}
		}
		return se.databases.CloseFences(ctx, conn, func(ctx context.Context, db entry.Database, conn *pgx.Conn) error {
			if se.shard.IsMain() {
				if err := catalog.YieldFence(ctx, conn, se.shard.name, counter, replica, p); err != nil {
					return err
				}
			}
			some, err := catalog.HasWriters(ctx, conn, se.spared(db)...)
			if some {
				writers.Store(true)
			}
			return err
		})
	})
	if err != nil || !writers.Load() {
		return err
	}
	if err := se.drainUntil(ctx, p.Until); err != nil {
		return err
	}
	return se.Control(ctx, se.endWriters)
}

// drainUntil is drain with a bound that costs no connection.
func (se *Session) drainUntil(ctx context.Context, until time.Time) error {
	end, err := se.Nudge(ctx)
	if err != nil {
		return err
	}
	bounded, cancel := context.WithTimeout(ctx, max(time.Until(until), DrainMin))
	defer cancel()
	if se.mu.Await(bounded, func() bool { return se.drained(end) }) == nil {
		return nil
	}
	se.mu.Lock()
	defer se.mu.Unlock()
	if n := se.shard.Unresolved(); n > 1 {
		return fmt.Errorf("%d commits did not reach a majority of the regions in time", n)
	}
	return errors.New("a commit did not reach a majority of the regions in time")
}
