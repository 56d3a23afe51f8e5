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
	"quorate/sidecar/postgres/clients"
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
// to be ended; zero: none is.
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
			"waits for a second connection, or if jobs use direct connections. Repeat the command with a longer --max-pause, or transfer with --force to end open transactions",
			admin.ErrNotTransferred, cause, o.shard.cfg.Region)
	}
	return fmt.Errorf("%w, because %w. Region %s still takes writes. Repeat the command with a longer --timeout or --max-pause, or with --force to end open transactions",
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
