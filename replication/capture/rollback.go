package capture

import (
	"context"
	"encoding/binary"
	"slices"
)

// This file takes back what a running transaction has undone by a rollback to a savepoint. The server reports most such
// rollbacks, but not that of a subtransaction whose changes it has read back from its own files.

// stepsPerLookup is how many of the last steps are asked about at first. Most often the very last one still counts.
const stepsPerLookup = 16

func (d *decoder) onAbort(ctx context.Context, m []byte) error {
	if d.tx.open || len(m) != 9 {
		return errShort
	}
	xid, aborted := binary.BigEndian.Uint32(m[1:]), binary.BigEndian.Uint32(m[5:])
	r := d.blocks.running[xid]
	if r == nil {
		return nil
	}
	if aborted == xid {
		d.blocks.forget(r)
		return d.giveUp(ctx, r)
	}
	if err := d.attribute(ctx, r, r.steps.unknown); err != nil {
		return err
	}
	// While a subtransaction is open, only it and those within it write, and these have higher ids.
	from := d.xids.extend(aborted)
	return d.takeBack(ctx, r, r.steps.trailing(func(xid uint64) bool { return xid >= from }))
}

// takeBackUnreported runs before a block, and asks the server whether the last steps still count. Those that do not are
// always the last ones, because the server sends no later change before it has read the rollback. The answer may be
// ahead of the stream. Then the block brings only more changes that are rolled back, and the question is asked again.
func (d *decoder) takeBackUnreported(ctx context.Context, r *running) error {
	if len(r.steps.all) == 0 || r.steps.continues(r.tx.begin.Xid) {
		return nil
	}
	if err := d.attribute(ctx, r, r.steps.unknown); err != nil {
		return err
	}
	undone := 0
	for count := stepsPerLookup; undone < len(r.steps.all); count = xidsPerQuery {
		xids := r.steps.last(undone, count)
		rolledBack, err := d.blocks.inspector.RolledBack(ctx, xids)
		if err != nil {
			return r.atCommit(ReasonLookup, "check its subtransactions: %w", err)
		}
		if undone == 0 && rolledBack[0] {
			r.rolledBack = xids[0]
		}
		if counts := slices.Index(rolledBack, false); counts >= 0 {
			undone += counts
			break
		}
		undone += len(xids)
	}
	return d.takeBack(ctx, r, undone)
}

// takeBack removes the last n steps of a transaction, between two of its blocks.
func (d *decoder) takeBack(ctx context.Context, r *running, n int) error {
	if n == 0 {
		return nil
	}
	first := r.steps.remove(n)
	r.tx = *first.state
	r.builder.RollBack(first.before)
	cuts := r.sentBytes > r.builder.Taken()
	for r.sentBytes > r.builder.Taken() {
		last := &r.sent[len(r.sent)-1]
		cut := uint32(min(uint64(last.Bytes), r.sentBytes-r.builder.Taken()))
		last.Bytes, r.sentBytes = last.Bytes-cut, r.sentBytes-uint64(cut)
		if last.Bytes == 0 {
			r.sent = r.sent[:len(r.sent)-1]
		}
	}
	if r.sentBytes == 0 { // what follows may belong in another log
		return d.giveUp(ctx, r)
	}
	if !cuts {
		return nil
	}
	// Followers hold the locks of what was taken back, and the next piece may be long in coming.
	d.enter(r)
	defer d.leave()
	return d.sendPiece(ctx, r, nil, false)
}

// attribute finds out which subtransactions wrote the n oldest messages of which that is not known.
func (d *decoder) attribute(ctx context.Context, r *running, n int) error {
	if n == 0 {
		return nil
	}
	writers, err := d.blocks.inspector.Writers(ctx, r.steps.messages(n))
	if err != nil {
		return r.atCommit(ReasonLookup, "find the subtransactions of its messages: %w", err)
	}
	xids := make([]uint64, len(writers))
	for i, xid := range writers {
		xids[i] = d.xids.extend(xid)
	}
	r.steps.attribute(xids)
	return nil
}
