package shardlog

import (
	"context"
	"fmt"
	"math"
	"slices"

	"quorate/paxosgroup"
	"quorate/replication/entry"
)

// findWindow is how many slots are read at a time when the log is searched backwards.
const findWindow = 1000

// Finder looks for a commit among all commits, the newest first.
type Finder struct {
	Xid uint64    // 0: look for lsn
	LSN entry.LSN // the first commit that ends here or later is meant

	found paxosgroup.Slot // 0: none yet
	// The newest commit of each database shows whether that has reached lsn; the first
	// one below lsn ends the search there.
	candidates map[paxosgroup.Incarnation]paxosgroup.Slot
}

// Means reports whether a transaction id is the one that is looked for. pg_stat_activity and others
// show ids without their epoch.
func (f *Finder) Means(xid uint64) bool {
	return xid == f.Xid || f.Xid <= math.MaxUint32 && uint32(xid) == uint32(f.Xid)
}

// look looks at the next older commit, and reports whether the search is over.
func (f *Finder) look(slot paxosgroup.Slot, incarnation paxosgroup.Incarnation, h entry.Header) bool {
	if f.Xid != 0 {
		if f.Means(h.Xid) {
			f.found = slot
		}
		return f.found != 0
	}
	candidate, known := f.candidates[incarnation]
	switch {
	case known && candidate == 0: // the database never reached lsn
	case h.EndLSN >= f.LSN:
		f.candidates[incarnation] = slot
		if h.EndLSN == f.LSN {
			f.found = slot
		}
	case known:
		f.found = candidate
	default:
		f.candidates[incarnation] = 0
	}
	return f.found != 0
}

// Search is findCommit in the part of a log after base and up to chosen. The fragments of large
// transactions, which may take most of the log, are not read.
func (f *Finder) Search(ctx context.Context, log Log, base, chosen paxosgroup.Slot, large Spans) (found, first paxosgroup.Slot, err error) {
	f.candidates = map[paxosgroup.Incarnation]paxosgroup.Slot{}
	for first = chosen + 1; first > base+1; {
		from, last := large.between(first - 1)
		from = max(from, base+1, last-min(last, findWindow)+1)
		commits, err := commitsIn(ctx, log, from, last)
		if err != nil {
			return 0, first, err
		}
		for _, c := range slices.Backward(commits) {
			if f.look(c.slot, c.incarnation, c.header) {
				return f.found, from, nil
			}
		}
		first = min(from, last+1)
	}
	return 0, base + 1, nil
}

// loggedCommit is a commit without its content.
type loggedCommit struct {
	slot        paxosgroup.Slot
	incarnation paxosgroup.Incarnation
	header      entry.Header
}

// commitsIn returns the commits in a range of chosen slots.
func commitsIn(ctx context.Context, log Log, from, last paxosgroup.Slot) ([]loggedCommit, error) {
	var commits []loggedCommit
	for from <= last {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		batch, err := log.Read(from, 1<<20)
		if err != nil {
			return nil, err
		}
		for i := range batch {
			d := &batch[i]
			from = d.Slot + 1
			if d.Entry.Kind != paxosgroup.KindData || d.Slot > last {
				continue
			}
			p, err := entry.Decode(d.Entry.Payload)
			if err != nil {
				return nil, fmt.Errorf("slot %d: %w", d.Slot, err)
			}
			if p.Type == entry.TypeTransaction || p.Type == entry.TypeCommit {
				commits = append(commits, loggedCommit{d.Slot, d.Entry.Incarnation, p.Header})
			}
		}
	}
	return commits, nil
}
