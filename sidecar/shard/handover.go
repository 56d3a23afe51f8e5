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
	"quorate/replication/statistics"
	"quorate/sidecar/postgres/clients"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/sidecar/status/admin"
)

const (
	// closedMax is how long this region refuses writes before it hands over, or gives up and
	// takes them again.
	closedMax = 2 * time.Second
	// DrainMin is the least time that commits in flight get, however little of closedMax is left.
	DrainMin = 500 * time.Millisecond
	// openedWithin is how long another region may take to open its term, once this one has
	// stepped down.
	openedWithin = 10 * time.Second
)

// handedOver records when the steps of a planned transfer happened on the old leader.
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

// handOver performs a planned transfer: writes stop, commits in flight become effective, then the other region
// opens its term. If that takes too long, this region takes writes again. Unless ends is zero, the transactions
// that are still open at the time ends are ended.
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
		return h, fmt.Errorf("%w, because the database of region %s is about to be repaired, and the regions elect another leader: see paxosctl status",
			admin.ErrNotTransferred, se.cfg.Region)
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
	if !ends.IsZero() && time.Until(until) < closedMax/2 { // transactions may have been ended, and that should not be in vain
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

// yieldGates closes the gates, and ends the sessions that could still write. Before it ends a session, all commits
// in flight are effective, so that the transfer does not fail because of them.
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

// drainUntil is drain with a deadline whose expiry does not close the connection.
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

const (
	// patienceDefault is how long a transfer without a deadline waits for open transactions.
	patienceDefault = time.Minute
	// handOverReserve is how much of its time, at most, a transfer keeps for what follows that wait.
	handOverReserve = 5 * time.Second
	// dormantMax is how long a transfer waits for a transaction that is idle and has written nothing. It has
	// only locks to lose, as an idle session has, and would otherwise block maintenance for good.
	dormantMax = 30 * time.Second
	// overdueMin is the age from which a transaction that has not written counts as ended by a transfer.
	overdueMin = 250 * time.Millisecond
)

// openTransactions decides what a transfer does with the transactions in its way: it waits for them, or ends
// and counts them.
type openTransactions struct {
	shard *Shard
	force bool // end the transactions, and do not wait for them
	// wait is zero if the region is leaving, and has no time to count either.
	wait clients.Wait

	conn *pgx.Conn                 // nil: not opened yet
	last []catalog.OpenTransaction // open when the region stopped waiting
}

func newOpenTransactions(ctx context.Context, s *Shard, how admin.TransferOptions) *openTransactions {
	o := &openTransactions{shard: s, force: how.Force}
	o.wait = clients.Wait{List: o.awaited, Begun: time.Now(), Until: time.Now().Add(patienceDefault), PauseMax: how.PauseMax}
	if end, ok := ctx.Deadline(); ok {
		o.wait.Until = end.Add(-min(time.Until(end)/4, handOverReserve))
	}
	return o
}

func (o *openTransactions) close() {
	if o.conn != nil {
		pgsession.Close(o.conn)
	}
}

func (o *openTransactions) connect(ctx context.Context) (err error) {
	if o.conn != nil && !o.conn.IsClosed() {
		return nil
	}
	se := o.shard.Snapshot().Session
	if se == nil {
		return errors.New("the sidecar is not connected to PostgreSQL")
	}
	o.conn, err = se.Server().Connect(ctx, purpose.Transfer)
	return err
}

func (o *openTransactions) list(ctx context.Context, processes []uint32) ([]catalog.OpenTransaction, error) {
	s := o.shard
	if !s.Snapshot().Writable {
		return nil, nil // the hand-over says why
	}
	if err := o.connect(ctx); err != nil {
		return nil, err
	}
	w := catalog.Writes{Fence: s.IsMain(), Alone: len(s.Neighbours()) == 0}
	gates := []*Shard{s}
	if s.IsMain() {
		gates = s.set.foldedNow()
	}
	for _, one := range gates {
		w.Gates = append(w.Gates, one.gate(s))
	}
	return w.OpenTransactions(ctx, o.conn, processes)
}

// awaited is list without the transactions that have been dormant for too long.
func (o *openTransactions) awaited(ctx context.Context, processes []uint32) ([]catalog.OpenTransaction, error) {
	open, err := o.list(ctx, processes)
	waited := time.Since(o.wait.Begun)
	return slices.DeleteFunc(open, func(t catalog.OpenTransaction) bool { return min(t.Dormant, waited) >= dormantMax }), err
}

// holdClients has the gateways' clients wait for the next leader; see Clients. The transactions that are open at the time ends are
// to be ended; if ends is zero, none is.
func (o *openTransactions) holdClients(ctx context.Context, to string) (since, ends time.Time, release func(stays bool), err error) {
	s, gateways, leaving := o.shard, o.shard.set.clients, o.wait.Until.IsZero()
	counts := !leaving && o.connect(ctx) == nil // before anyone waits; list reports a failure
	switch {
	case leaving:
		since, release = gateways.Hold(ctx, s.name, to)
		ends = time.Now().Add(handOverWait)
	case o.force:
		since, release = gateways.Force(ctx, s.name, to, o.list, handOverWait)
		ends = Paused(time.Now(), since).Add(handOverWait)
	default:
		if since, release, err = gateways.Drain(ctx, s.name, to, &o.wait); err != nil {
			return since, ends, nil, o.gaveUp(err)
		}
	}
	if counts {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), handOverReserve) // the hand-over follows even if ctx has ended
		defer cancel()
		if o.last, err = o.list(ctx, gateways.Overdue(s.name)); err != nil {
			s.log.Warn("cannot count the transactions that the transfer ends", "err", err)
		}
	}
	return since, ends, release, nil
}

// gaveUp returns the error of a transfer that has stopped waiting for open transactions.
func (o *openTransactions) gaveUp(cause error) error {
	if o.wait.Paused {
		return fmt.Errorf("%w, because %w. New transactions were held in vain, and region %s takes them again. A pause does not help if a transaction "+
			"waits for a second connection, or if jobs use direct connections. Repeat the command with a longer --max-pause, "+
			"or transfer with --force to end open transactions",
			admin.ErrNotTransferred, cause, o.shard.cfg.Region)
	}
	return fmt.Errorf(
		"%w, because %w. Region %s still takes writes. Repeat the command with a longer --timeout or --max-pause, or with --force to end open transactions",
		admin.ErrNotTransferred, cause, o.shard.cfg.Region)
}

// slippedIn reports whether a transfer failed only because a long transaction began on a direct connection
// just before the fence was to close.
func (o *openTransactions) slippedIn(err error) bool {
	busy, ok := errors.AsType[*catalog.BusyError](err)
	return ok && !o.force && busy.Committing == 0
}

// mayRetry reports whether there is time for another attempt, which would not hold the clients a second time.
func (o *openTransactions) mayRetry() bool { return !o.wait.Paused && time.Now().Before(o.wait.Until) }

// named replaces the error of an attempt by one that names the transactions, if they are still open.
func (o *openTransactions) named(ctx context.Context, err error) error {
	if open, _ := o.awaited(ctx, nil); len(open) > 0 { // otherwise err has their number
		return o.gaveUp(clients.StillOpen(open))
	}
	return err
}

// ended counts the transactions that a successful transfer has ended.
func (o *openTransactions) ended(ctx context.Context) int {
	n, err := catalog.CountAborted(ctx, o.conn, o.last)
	if err != nil {
		o.shard.log.Warn("cannot count the transactions that the transfer has ended", "err", err)
	}
	for _, t := range o.last {
		if (t.XID == "" || err != nil) && t.Age >= overdueMin {
			n++
		}
	}
	if n > 0 {
		o.shard.log.Warn("transfer ended open transactions", "transactions", n)
	}
	return n
}

// lastSweepWithin bounds the search for unreported changes before another region takes the writes.
const lastSweepWithin = time.Second

// sweepUnreported sends the schema changes and the ANALYZE that only this region knows of, because no
// event trigger has reported them, and its last snapshot of transaction ids. The transfer or fold goes on if that fails.
func (se *Session) sweepUnreported(ctx context.Context) {
	until := time.Now().Add(lastSweepWithin)
	sweep := func(ctx context.Context, _ entry.Database, conn *pgx.Conn) (err error) {
		// Each call sends the changes that belong in one log.
		for complete := false; !complete && err == nil && time.Until(until) > time.Millisecond; {
			complete, err = catalog.SendUnreported(ctx, conn, true, time.Until(until))
		}
		if err != nil {
			return err
		}
		return errors.Join(statistics.Send(ctx, conn, lastSweepWithin), catalog.SendLastSnapshot(ctx, conn))
	}
	if err := se.inEachDatabase(ctx, sweep); err != nil {
		se.log.Warn("handing over without what ANALYZE, EXPLAIN ANALYZE or CLUSTER may have changed", "err", pgsession.RedactError(err))
	}
}
