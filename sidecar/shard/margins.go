package shard

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/catalog"
)

// statementsWithin is how long a transfer waits for statements that began while the server was
// writable. One that draws later is caught by its COMMIT, as on a follower.
const statementsWithin = 50 * time.Millisecond

// dropMargins lowers the marks of this log's sequences before a planned transfer, so that the next
// leader skips few values. The transfer is safe whether or not they are chosen, so it does not wait
// for them beyond until. See docs/decisions/sequences-and-types.md#0074.
func (se *Session) dropMargins(ctx context.Context, until time.Time) error {
	se.mu.Lock()
	some := se.set.ledger.Coverage.Needed
	se.mu.Unlock()
	if !some && len(se.further.All()) == 0 {
		return nil
	}
	// The fence does not stop nextval.
	if err := se.conn.SetReadOnlyDefault(ctx, se, true); err != nil {
		return err
	}
	running := func(ctx context.Context, conn *pgx.Conn) error {
		return catalog.AwaitRunningStatements(ctx, conn, statementsWithin)
	}
	if err := cmp.Or(se.Control(ctx, running), se.further.Control(ctx, running)); err != nil {
		return err
	}
	var sampled uint64
	se.mu.Update(func() {
		if t := se.set.marks.Tracker; t != nil {
			se.set.marks.Tracker = t.Tightened(se.orders)
			sampled = se.set.ledger.WantSample()
		}
	})
	bounded, cancel := context.WithTimeout(ctx, max(time.Until(until), DrainMin))
	defer cancel()
	if se.further.DropMargins(bounded) != nil || se.mu.Await(bounded, func() bool { return se.set.ledger.Coverage.Covered >= sampled || !se.set.ledger.Coverage.Needed }) != nil {
		se.log.Warn("handing over before the last sequence marks are chosen: the next leader may skip more values than usual")
	}
	return nil
}

// restoreMargins undoes dropMargins before clients draw values again. Without a margin, a region
// that is cut off could hand out values that the next leader repeats.
func (se *Session) restoreMargins(ctx context.Context) error {
	tight := func() bool { return se.set.marks.Tracker != nil && se.set.marks.Tracker.Tight(se.orders) }
	se.mu.Update(func() {
		if tight() {
			se.set.marks.Tracker = se.set.marks.Tracker.Loosened(se.orders)
			se.set.ledger.WantSample()
		}
	})
	ctx, cancel := context.WithTimeout(ctx, DrainWithin)
	defer cancel()
	if err := se.mu.Await(ctx, func() bool { return !tight() }); err != nil {
		return fmt.Errorf("wait for sequence marks with a margin: %w", err)
	}
	return se.restoreFurtherMargins(ctx)
}

func (se *Session) restoreFurtherMargins(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, DrainWithin)
	defer cancel()
	return se.further.RestoreMargins(ctx)
}

// orders reports whether this shard's log has the marks of a schema. The caller holds mu.
func (se *Session) orders(schema string) bool { return se.set.Directory().LogOf(schema) == se.shard }
