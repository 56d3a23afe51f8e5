package localserver

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"quorate/replication/catalog"
	"quorate/sidecar/gateway/routing"
)

const (
	// longAfter is the age from which a transfer waits for a transaction before it holds the other clients.
	longAfter = time.Second
	// drainEvery is the longest interval between two checks of the open transactions.
	drainEvery = 100 * time.Millisecond
	// namedMax is how many transactions an error names.
	namedMax = 10
)

// listOpen lists the open transactions that a transfer would end: those of some server processes, and those
// of direct connections.
type listOpen = func(ctx context.Context, processes []uint32) ([]catalog.OpenTransaction, error)

// Drain is Hold for a transfer that ends no transaction. It waits for long ones while the other clients continue.
// At the time until it gives up, with an error that names them; then all clients continue.
func (h *Server) Drain(ctx context.Context, shard, to string, until time.Time, list listOpen) (since time.Time, release func(stays bool), err error) {
	t := h.newTransfer(shard, to)
	t.wasLate = map[uint32]bool{}
	for {
		since, overdue, err := t.tryDrain(ctx, until, list)
		if err == nil && len(overdue) == 0 {
			t.clients.freeze(shard)
			return since, t.release, nil
		}
		t.release(true)
		for _, o := range overdue {
			t.wasLate[o.Process] = true
		}
		if err == nil && time.Now().After(until) {
			err = stillOpen(overdue)
		}
		if err != nil {
			return time.Time{}, nil, err
		}
	}
}

// tryDrain holds the clients once no long transaction is open. It returns the transactions that began too late
// to be noticed, and did not end while the others were held.
func (t *transfer) tryDrain(ctx context.Context, until time.Time, list listOpen) (since time.Time, overdue []catalog.OpenTransaction, err error) {
	if err := t.awaitLong(ctx, until, list); err != nil {
		return since, nil, err
	}
	begun := time.Now()
	t.prepare(ctx)
	if time.Since(begun) > longAfter {
		if err := t.awaitLong(ctx, until, list); err != nil {
			return since, nil, err
		}
	}
	since = t.hold(ctx)
	late := t.local.Overdue(t.shard)
	if len(late) == 0 {
		return since, nil, nil
	}
	// A client may also be late because its gateway is slow. The questions of that gateway are young transactions.
	held := time.Since(since)
	overdue, err = list(ctx, late)
	return since, slices.DeleteFunc(overdue, func(o catalog.OpenTransaction) bool { return o.Age < held/2 }), err
}

// awaitLong returns when the transactions that are open at the call have ended, and no later one is long. It parks
// the clients of long ones: jobs that follow each other would never leave a gap.
func (t *transfer) awaitLong(ctx context.Context, until time.Time, list listOpen) error {
	begun := time.Now()
	parked := map[uint32]time.Time{} // the transaction after which each process waits
	for pause := time.Millisecond; ; pause = min(2*pause, drainEvery) {
		waited := time.Since(begun)
		open, err := list(ctx, t.processes(func(*leaderClient) bool { return true }))
		if err != nil {
			return err
		}
		open = slices.DeleteFunc(open, func(o catalog.OpenTransaction) bool {
			// Only its gateway knows whether an unsynced session is idle, and tells by answering the hold.
			return o.Age < min(waited, longAfter) || o.Unsynced && !t.wasLate[o.Process]
		})
		switch {
		case len(open) == 0:
			return nil
		case time.Now().After(until):
			return stillOpen(open)
		}
		for _, o := range open {
			if o.Age >= longAfter && !parked[o.Process].Equal(o.Began) {
				parked[o.Process] = o.Began
				t.park(o.Process)
			}
		}
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return stillOpen(open)
		}
	}
}

func (t *transfer) park(process uint32) {
	for _, c := range t.clients.where(t.concerned) {
		if c.process == process {
			c.notify(t.step(routing.StepPark), func() {})
		}
	}
}

func stillOpen(open []catalog.OpenTransaction) error {
	var names []string
	for _, o := range open[:min(len(open), namedMax)] {
		names = append(names, o.String())
	}
	if len(open) > namedMax {
		names = append(names, fmt.Sprintf("and %d more", len(open)-namedMax))
	}
	return fmt.Errorf("transactions did not end in time: %s", strings.Join(names, ", "))
}
