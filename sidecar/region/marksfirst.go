package region

import (
	"context"
	"time"

	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/sidecar/shard"
)

// A commit usually leaves for the other regions while its sequences are still being sampled. If its values have passed their
// marks and the leader dies between the two, the next leader repeats them. So a commit that may have taken many values waits for
// the sample, and follows its marks in the log. The confirmation needs that sample anyway.

const (
	// manyChanges is a quarter of the usual margin of a mark.
	manyChanges = 256
	// muchWAL since the last commit says that this or another transaction has written many rows. It is more than the page
	// images of a small transaction.
	muchWAL = 128 << 10
	// marksFirstWithin bounds the wait. If samples fail for that long, the connection ends.
	marksFirstWithin = 10 * time.Second
)

// mayPassMarks reports whether a payload that has just arrived is such a commit. A position between two commits does not count,
// because no commit has waited for its sample. The caller holds mu.
func (r *Region) mayPassMarks(p *entry.Payload) bool {
	if !p.Type.IsCommit() {
		return false
	}
	since := min(r.lastCommit, r.ledger.Captured)
	r.lastCommit = p.Header.EndLSN
	return p.Header.Changes >= manyChanges || p.Header.EndLSN >= since+muchWAL
}

// awaitMarksProposed returns when the marks for the last arrival are on their way, or when the term or the sampling has paused.
func (r *Region) awaitMarksProposed(ctx context.Context, s *shard.Shard, term paxosgroup.Ballot, db entry.Database) {
	r.mu.Lock()
	if db != entry.FirstDatabase && r.databases().WithID(db) != nil { // it rests until the vetting has found a draw
		r.ledger.CoverLast(db)
		r.mu.Notify()
	}
	arrival := r.ledger.Arrivals
	r.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, marksFirstWithin)
	defer cancel()
	_ = r.mu.Await(ctx, func() bool { // after an error the commit goes first, as a small one does
		return r.ledger.Marked(arrival, db) || s.Proposing() != term || !r.shards.DirectoryOf(db).Decided()
	})
}
