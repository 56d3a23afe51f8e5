package shard

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/replication/sequence"
)

// statementsWithin is how long a transfer waits for statements that began while the server was
// writable. One that draws later is caught by its COMMIT, as on a follower.
const statementsWithin = 50 * time.Millisecond

// dropMargins lowers the marks of this log's sequences before a planned transfer, so that the next
// leader skips few values. The transfer is safe whether or not they are chosen, so it does not wait
// for them beyond until.
func (se *Session) dropMargins(ctx context.Context, until time.Time) error {
	se.mu.Lock()
	some := se.set.ledger.Coverage(entry.FirstDatabase).Needed || len(se.databases.Further()) > 0
	se.mu.Unlock()
	if !some {
		return nil
	}
	// The fence does not stop nextval.
	if err := se.conn.SetReadOnlyDefault(ctx, se, true); err != nil {
		return err
	}
	err := se.inEachDatabase(ctx, func(ctx context.Context, _ entry.Database, conn *pgx.Conn) error {
		return catalog.AwaitRunningStatements(ctx, conn, statementsWithin)
	})
	if err != nil {
		return err
	}
	se.mu.Update(func() {
		se.changeTrackers(func(db entry.Database, t *sequence.Tracker) *sequence.Tracker {
			if t == nil {
				return nil
			}
			return t.Tightened(se.orders(db))
		})
	})
	bounded, cancel := context.WithTimeout(ctx, max(time.Until(until), DrainMin))
	defer cancel()
	if se.set.AwaitMarks(bounded, se.databases.IDs(), never) != nil {
		se.log.Warn("handing over before the last sequence marks are chosen: the next leader may skip more values than usual")
	}
	return nil
}

// restoreMargins undoes dropMargins before clients draw values again. Without a margin, a region
// that is cut off could hand out values that the next leader repeats.
func (se *Session) restoreMargins(ctx context.Context) error {
	tight := func(db entry.Database) bool {
		t := se.set.DirectoryOf(db).Marks.Tracker
		return t != nil && t.Tight(se.orders(db))
	}
	se.mu.Update(func() {
		se.changeTrackers(func(db entry.Database, t *sequence.Tracker) *sequence.Tracker {
			if !tight(db) {
				return t
			}
			se.set.ledger.WantSample(db)
			return t.Loosened(se.orders(db))
		})
	})
	ctx, cancel := context.WithTimeout(ctx, DrainWithin)
	defer cancel()
	if err := se.mu.Await(ctx, func() bool { return !slices.ContainsFunc(se.databases.IDs(), tight) }); err != nil {
		return fmt.Errorf("wait for sequence marks with a margin: %w", err)
	}
	return nil
}

// orders selects the schemas of a database whose marks are in this shard's log. The caller of the result holds mu.
func (se *Session) orders(db entry.Database) func(schema string) bool {
	return func(schema string) bool { return se.set.DirectoryOf(db).LogOf(schema) == se.shard }
}
