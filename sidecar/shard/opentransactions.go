package shard

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/catalog"
	"quorate/replication/pgsession"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/sidecar/status/admin"
)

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
	force bool // end them
	begun time.Time
	until time.Time // when to stop waiting; zero: the region is leaving, and has no time to count either

	conn *pgx.Conn                 // nil: not opened yet
	last []catalog.OpenTransaction // open when the region stopped waiting
}

func newOpenTransactions(ctx context.Context, s *Shard, force bool) *openTransactions {
	o := &openTransactions{shard: s, force: force, begun: time.Now(), until: time.Now().Add(patienceDefault)}
	if end, ok := ctx.Deadline(); ok {
		o.until = end.Add(-min(time.Until(end)/4, handOverReserve))
	}
	return o
}

func (o *openTransactions) close() {
	if o.conn != nil {
		pgsession.Close(o.conn)
	}
}

func (o *openTransactions) connect(ctx context.Context) (err error) {
	if o.conn != nil {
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
	waited := time.Since(o.begun)
	return slices.DeleteFunc(open, func(t catalog.OpenTransaction) bool { return min(t.Dormant, waited) >= dormantMax }), err
}

// holdClients has the gateways' clients wait for the next leader; see Clients.
func (o *openTransactions) holdClients(ctx context.Context, to string) (since time.Time, release func(stays bool), err error) {
	s, clients := o.shard, o.shard.set.clients
	counts := !o.until.IsZero() && o.connect(ctx) == nil // before anyone waits; list reports a failure
	if o.force {
		since, release = clients.Hold(ctx, s.name, to)
	} else if since, release, err = clients.Drain(ctx, s.name, to, o.until, o.awaited); err != nil {
		return since, nil, fmt.Errorf("%w, because %w. Region %s still takes writes. Repeat the command with a longer --timeout, or with --force to end open transactions", admin.ErrNotTransferred, err, s.cfg.Region)
	}
	if counts {
		if o.last, err = o.list(ctx, clients.Overdue(s.name)); err != nil {
			s.log.Warn("cannot count the transactions that the transfer ends", "err", err)
		}
	}
	return since, release, nil
}

// worthRetrying reports whether a transfer failed only because a long transaction began on a direct connection
// just before the fence was to close. The next attempt waits for it.
func (o *openTransactions) worthRetrying(err error) bool {
	busy, ok := errors.AsType[*catalog.BusyError](err)
	return ok && !o.force && busy.Committing == 0 && time.Now().Before(o.until)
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
