package replay

import (
	"fmt"

	"quorate/replication/entry"
)

// Replay saves work by folding three updates of a row into one, by sorting, and by collecting the rows of each table. A
// replication slot of this region would show that: its consumer would miss changes, and get a line before its invoice.
// So while the database has such a subscriber, each change is applied in its place.

// ordering is what a transaction knows about subscribers.
type ordering uint8

const (
	// notAsked: the changes keep their order, which costs nothing while no table has had two. Most small batches never ask.
	notAsked ordering = iota
	subscribed
	unobserved
)

// subscribedSQL first gives the transaction an id. A replication slot that is made after that does not decode it.
const subscribedSQL = `SELECT CASE WHEN pg_catalog.pg_current_xact_id() IS NOT NULL THEN EXISTS (` + slotsOfOthers + `) END`

// keepOrder is called before a change of a table. It sends the changes of other tables, unless nobody observes their order.
func (a *applier) keepOrder(t *target) error {
	if a.ordering == notAsked && t.changed {
		if err := a.pl.drain(); err != nil {
			return err
		}
		var observed bool
		if err := queryRow(a.ctx, a.s.conn, subscribedSQL).Scan(&observed); err != nil {
			return fmt.Errorf("look for subscribers of this database: %w", err)
		}
		if a.ordering = unobserved; observed {
			a.ordering = subscribed
		}
	}
	t.changed = true
	if a.ordering == unobserved || len(a.dirty) == 0 || len(a.dirty) == 1 && a.dirty[0] == t {
		return nil
	}
	return a.sendRuns()
}

// singly reports whether a change is applied by itself. A statement for many rows keeps the order only of inserts.
// After a conflict all are, but without a key that can take long, so only those of the table at fault. A large row always is.
func (a *applier) singly(p *plan, op entry.Op) bool {
	return a.large || a.ordering == subscribed && op != entry.Insert || a.rowByRow && (!p.whole || a.s.fallbacks.suspects[p.target.shown])
}
