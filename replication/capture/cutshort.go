package capture

import (
	"context"

	"quorate/replication/entry"
)

// The server cuts a block short if it has to read a catalog for a subtransaction that is already rolled back. It then
// discards the rest of the block, and ends the block as if it were complete. Two things in that rest can belong to the
// transaction that goes on: the catalog snapshots of other transactions' commits, and a logical message that ends
// where the failing change begins. This file looks for both in the WAL.
// docs/decisions/consensus.md#blocks-that-are-cut-short shows why nothing else is lost.

// cutShort is what the blocks of one running transaction may have lost.
type cutShort struct {
	lastMessage entry.LSN // the end of the last logical message that has arrived
	lastWriter  uint32    // the subtransaction of the last row

	// The last block may have been cut at from, and has held nothing from before on. 0: it was complete.
	from, before entry.LSN
	// missed has the writers of messages that the server may have discarded. Some may be of other transactions.
	missed []uint32
}

func (c *cutShort) inDoubt() bool { return c.from != 0 || len(c.missed) > 0 }

// examineBlockEnd notes what the block that has just ended may have lost. The server gives the end of a block the
// position of the last change that it has begun to process. If it was cut there, that change is rolled back.
func (d *decoder) examineBlockEnd(ctx context.Context, r *running, end entry.LSN) error {
	if end == 0 {
		return r.atCommit(ReasonLookup, "the server has not said where its block ends")
	}
	if r.tx.replayed || end == r.lastRow && r.cut.lastWriter == r.xid {
		return nil
	}
	writer, flushed, err := d.blocks.inspector.WriterAt(ctx, end)
	if err != nil {
		return r.atCommit(ReasonLookup, "find who has written the last change of a block: %w", err)
	}
	if writer == 0 || writer == r.xid {
		return nil
	}
	// The transaction is asked about first: if it ends in between, the block is examined all the same.
	rolledBack, err := d.blocks.inspector.RolledBack(ctx, []uint64{r.tx.begin.Xid, d.xids.extend(writer)})
	if err != nil {
		return r.atCommit(ReasonLookup, "find out whether the last change of a block is rolled back: %w", err)
	}
	if rolledBack[0] || !rolledBack[1] {
		return nil
	}
	r.cut.from, r.cut.before = end, flushed
	if r.cut.lastMessage == end {
		return nil
	}
	missed, err := d.blocks.inspector.WriterOfMessageBefore(ctx, end)
	if err != nil {
		return r.atCommit(ReasonLookup, "look for a message at the end of a block: %w", err)
	}
	if missed != 0 {
		r.cut.missed = append(r.cut.missed, missed)
	}
	return nil
}

// examineBlockStart refuses a block that the server decodes with outdated catalogs. Each commit that changes a catalog
// adds a snapshot to all running transactions. So one that lies between the end of a block and the first change of the
// next has been discarded.
func (d *decoder) examineBlockStart(ctx context.Context, r *running, first entry.LSN) error {
	from, before := r.cut.from, r.cut.before
	if r.cut.from = 0; from == 0 {
		return nil
	}
	if first != 0 {
		before = min(before, first)
	}
	other, err := d.blocks.inspector.CatalogCommitBetween(ctx, from, before)
	if err != nil {
		return r.atCommit(ReasonLookup, "look for schema changes between two blocks: %w", err)
	}
	if other != 0 {
		return r.atCommit(ReasonSchemaChange, "transaction %d has changed a catalog during a subtransaction that was rolled back, and the server has discarded that change", d.xids.extend(other))
	}
	return nil
}
