package shard

import (
	"context"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"

	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/replication/sequence"
	"quorate/sidecar/placement"
)

// Scope says what a sample does about each sequence.
type Scope = placement.Scope[*Shard]

// Tenure is a shard that this region leads, and in which term.
type Tenure = placement.Tenure[*Shard]

// marksPerEntry keeps an entry within the lock table of a follower, which locks each sequence that it sets.
const marksPerEntry = 500

// ProposeMarks proposes marks in the logs that this region leads.
func ProposeMarks(ctx context.Context, led []Tenure, marks map[*Shard][]entry.Mark) error {
	for _, t := range led {
		if err := t.Log.ProposeMarksOf(ctx, t.Term, 0, marks[t.Log]); err != nil {
			return err
		}
	}
	return nil
}

// ProposeMarksOf proposes marks of one database's sequences in a term.
func (s *Shard) ProposeMarksOf(ctx context.Context, term paxosgroup.Ballot, db entry.Database, marks []entry.Mark) error {
	for part := range slices.Chunk(marks, marksPerEntry) {
		p := entry.Payload{Type: entry.TypeMarks, Header: entry.Header{Database: db}, Marks: part}
		if _, err := s.group.ProposeIn(ctx, term, p.Append(nil)); err != nil {
			return err
		}
	}
	return nil
}

// followMarks sets the sequences that moved while this region led to their marks, as
// the other regions have them. Otherwise sessions could draw up to 32 values of each
// that PostgreSQL hands out without a WAL record, and so without a COMMIT that could be
// refused. Replay waits meanwhile. The tracker has only marks of the tenure that has just
// ended, because an older one could undo a later setval.
func (se *Session) followMarks(ctx context.Context) error {
	if err := se.raiseToLastMarks(ctx); err != nil {
		return err
	}
	se.mu.Lock()
	se.set.Directory().EndTenure(se.shard, se.set.MustStartOver())
	se.set.ledger.Coverage.Needed = true
	se.mu.Unlock()
	return nil
}

func (se *Session) raiseToLastMarks(ctx context.Context) error {
	if err := se.further.FollowMarks(ctx); err != nil {
		return err
	}
	se.mu.Lock()
	marks := se.set.Directory().LastMarks(se.shard)
	se.mu.Unlock()
	if len(marks) == 0 {
		return nil
	}
	return se.Control(ctx, func(ctx context.Context, conn *pgx.Conn) error { return sequence.Raise(ctx, conn, marks) })
}

// releaseSequences stops handing out values of a shard's sequences in a term, before the entry
// with which the shard leaves this log. When it returns nil,
// the last mark has been proposed, and sessions that draw values are ended as on a follower.
func (se *Session) releaseSequences(ctx context.Context, x *Shard, term paxosgroup.Ballot) error {
	var until uint64
	se.mu.Update(func() {
		se.set.Directory().Release(x, term)
		until = se.set.ledger.WantSample()
	})
	if err := se.mu.Await(ctx, func() bool { return se.set.ledger.Coverage.Covered >= until || !se.set.ledger.Coverage.Needed }); err != nil {
		se.mu.Update(func() { se.set.Directory().Release(x, paxosgroup.Ballot{}) })
		return fmt.Errorf("wait for the last sequence marks of shard %s: %w", x.name, err)
	}
	return nil
}
