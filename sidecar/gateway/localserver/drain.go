package localserver

import (
	"context"
	"slices"
	"time"

	"quorate/replication/catalog"
	"quorate/sidecar/gateway/routing"
	"quorate/sidecar/postgres/clients"
)

const (
	// longAfter is the age from which a transfer waits for a transaction before it holds the other clients.
	longAfter = time.Second
	// drainEvery is the longest interval between two checks of the open transactions.
	drainEvery = 100 * time.Millisecond
	// parkedWithin is how long a notice may take to reach a gateway, which meanwhile lets transactions begin.
	parkedWithin = 500 * time.Millisecond
	// parkEvery is the interval at which a pause renews the parking, which a gateway ends by itself after a while.
	parkEvery = 2 * time.Second
)

// Drain is Hold for a transfer that ends no transaction. It waits for long ones while the other clients continue, and
// pauses these if w allows that. When it gives up, its error names the transactions, and all clients continue.
func (h *Server) Drain(ctx context.Context, shard, to string, w *clients.Wait) (since time.Time, release func(stays bool), err error) {
	t := h.newTransfer(shard, to)
	t.wasLate = map[uint32]bool{}
	for {
		since, overdue, err := t.tryDrain(ctx, w)
		if err == nil && len(overdue) == 0 {
			t.clients.freeze(shard)
			return since, t.release, nil
		}
		t.release(true)
		for _, o := range overdue {
			t.wasLate[o.Process] = true
		}
		if err == nil && (w.Paused || time.Now().After(w.Until)) {
			err = clients.StillOpen(overdue)
		}
		if err != nil {
			return time.Time{}, nil, err
		}
	}
}

// tryDrain holds the clients once no long transaction is open. It returns the transactions that began too late
// to be noticed, and did not end while the others were held.
func (t *transfer) tryDrain(ctx context.Context, w *clients.Wait) (since time.Time, overdue []catalog.OpenTransaction, err error) {
	pause, err := t.awaitGap(ctx, w)
	if err != nil {
		return since, nil, err
	}
	begun := time.Now()
	t.prepare(ctx)
	if time.Since(begun) > longAfter {
		if pause, err = t.awaitGap(ctx, w); err != nil {
			return since, nil, err
		}
	}
	if pause > 0 {
		w.Paused, since = true, time.Now()
		if err := t.pause(ctx, w.List, since.Add(min(pause, time.Until(w.Until)))); err != nil {
			return since, nil, err
		}
	}
	asked := time.Now()
	if held := t.hold(ctx, nil); since.IsZero() {
		since = held
	}
	late := t.local.Overdue(t.shard)
	if len(late) == 0 {
		return since, nil, nil
	}
	// A client may also be late because its gateway is slow. The questions of that gateway are young transactions.
	held := time.Since(asked)
	overdue, err = w.List(ctx, late)
	return since, slices.DeleteFunc(overdue, func(o catalog.OpenTransaction) bool { return o.Age < held/2 }), err
}

// open lists the open transactions of at least some age.
func (t *transfer) open(ctx context.Context, list clients.ListOpen, age time.Duration) ([]catalog.OpenTransaction, error) {
	open, err := list(ctx, t.processes(func(*leaderClient) bool { return true }))
	return slices.DeleteFunc(open, func(o catalog.OpenTransaction) bool {
		// Only its gateway knows whether an unsynced session is idle, and tells by answering the hold.
		return o.Age < age || o.Unsynced && !t.wasLate[o.Process]
	}), err
}

// awaitGap returns when the transactions that are open at the call have ended, and no later one is long. It parks
// the clients of long ones: jobs that follow each other would never leave a gap. If a pause is due first, it returns its length.
func (t *transfer) awaitGap(ctx context.Context, w *clients.Wait) (pause time.Duration, err error) {
	begun := time.Now()
	parked := map[uint32]time.Time{} // the transaction after which each process waits
	for interval := time.Millisecond; ; interval = min(2*interval, drainEvery) {
		open, err := t.open(ctx, w.List, min(time.Since(begun), longAfter))
		switch {
		case err != nil || len(open) == 0:
			return 0, err
		case time.Now().After(w.Until):
			return 0, clients.StillOpen(open)
		}
		if pause := w.PauseFor(time.Now(), open[0].Age); pause > 0 && open[0].Age >= longAfter {
			return pause, nil
		}
		for _, o := range open {
			if o.Age >= longAfter && !parked[o.Process].Equal(o.Began) {
				parked[o.Process] = o.Began
				t.park(func(c *leaderClient) bool { return c.process == o.Process })
			}
		}
		select {
		case <-time.After(interval):
		case <-ctx.Done():
			return 0, clients.StillOpen(open)
		}
	}
}

// pause parks all clients, also those that connect meanwhile, and returns when no long transaction is open.
func (t *transfer) pause(ctx context.Context, list clients.ListOpen, until time.Time) error {
	begun := time.Now()
	t.local.log.Info("holding new transactions, because the open ones leave no gap", "shard", t.shard, "peer_region", t.notice.To, "at_most", until.Sub(begun).Round(time.Millisecond))
	t.clients.setPaused(t.shard, &moving{notice: t.step(routing.StepPark), concerned: t.concerned})
	for renewed := (time.Time{}); ; {
		if time.Since(renewed) >= parkEvery {
			renewed = time.Now()
			t.park(func(*leaderClient) bool { return true })
		}
		// Short transactions go on over direct connections. They count only until each one of a gateway has become long.
		age := time.Duration(0)
		if time.Since(begun) > parkedWithin+longAfter {
			age = longAfter
		}
		open, err := t.open(ctx, list, age)
		switch {
		case err != nil || len(open) == 0:
			return err
		case !time.Now().Before(until):
			return clients.StillOpen(open)
		}
		select {
		case <-time.After(min(drainEvery/2, time.Until(until))):
		case <-ctx.Done():
			return clients.StillOpen(open)
		}
	}
}

// park keeps some clients from beginning another transaction.
func (t *transfer) park(which func(*leaderClient) bool) {
	for _, c := range t.clients.where(t.concerned) {
		if which(c) {
			c.notify(t.step(routing.StepPark), func() {})
		}
	}
}

// Force is Hold for a transfer that ends open transactions. After the time grace it waits only for the clients that have
// none, or one in COMMIT.
func (h *Server) Force(ctx context.Context, shard, to string, list clients.ListOpen, grace time.Duration) (since time.Time, release func(stays bool)) {
	t := h.newTransfer(shard, to)
	t.prepare(ctx)
	ends := time.Now().Add(grace)
	since = t.hold(ctx, func() bool {
		if time.Now().Before(ends) {
			return false
		}
		late := h.Overdue(shard)
		open, err := list(ctx, late)
		return err == nil && !slices.ContainsFunc(late, func(process uint32) bool {
			return !slices.ContainsFunc(open, func(o catalog.OpenTransaction) bool { return o.Process == process && o.Age >= grace/2 })
		})
	})
	t.clients.freeze(shard)
	return since, t.release
}
