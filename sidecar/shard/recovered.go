package shard

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/replication/sequence"
)

// skippedMark tells later leaders of a log that its sequences have skipped the margin of a recovery.
// It names no sequence, so applying it changes nothing.
var skippedMark = entry.Mark{Schema: "quorate", Name: "recovery"}

// learnSkipped remembers the slot of an entry that consists of skippedMark, so that this region does not skip
// the margin again when it leads. The caller holds mu.
func (s *Shard) learnSkipped(slot paxosgroup.Slot, marks []entry.Mark) {
	if len(marks) == 1 && marks[0].Schema == skippedMark.Schema && marks[0].Name == skippedMark.Name {
		s.view.skipped = slot
	}
}

// RecoveredAt returns the last slot of the shard's log from before a recovery; 0 if there was none.
func (s *Shard) RecoveredAt() paxosgroup.Slot {
	if s.set.recovered == nil {
		return 0
	}
	return s.set.recovered.Ends[s.name]
}

// RecoveryGap returns the slot up to which the change feed has a gap because of a recovery; 0 if there was none. Consumers may
// have seen commits that the recovery has lost.
func (set *Set) RecoveryGap(shard string) paxosgroup.Slot {
	if set.recovered == nil {
		return 0
	}
	end := set.recovered.Ends[shard]
	// After an adoption the stream stays, and may be complete. But the adopted commits are in no log, so it gets a gap too: the next
	// slot has no transaction, because a term's opening comes first.
	if end > 0 && len(set.recovered.Continued) > 0 {
		end++
	}
	return end
}

// FormerClusterIDs returns those that the cluster had before recoveries.
func (s *Shard) FormerClusterIDs() []string { return s.set.recovered.FormerIDs() }

// ContinuedClusterIDs returns those of them whose whole log the cluster still has, because only adoptions have followed.
func (s *Shard) ContinuedClusterIDs() []string { return s.set.recovered.ContinuedIDs() }

// mustSkip reports whether a lost region may have handed out values of the sequences that this
// shard's log orders, and no leader has skipped them. The caller holds mu.
func (s *Shard) mustSkip() bool {
	r, end := s.set.recovered, s.RecoveredAt()
	return r != nil && r.SequenceMargin > 0 && s.view.skipped <= end && s.view.ground.Slot <= end &&
		(s.IsMain() || s.placed.Decided <= s.set.main.RecoveredAt())
}

// skipLostValues moves the sequences past the values of commits that a recovery has lost, before
// the first term after it opens the fence. If this region led before, the fence may have stayed open.
func (se *Session) skipLostValues(ctx context.Context, ballot paxosgroup.Ballot, open bool) error {
	se.mu.Lock()
	due := se.shard.mustSkip()
	se.mu.Unlock()
	if !due {
		return nil
	}
	margin := se.set.recovered.SequenceMargin
	err := se.inEachDatabase(ctx, func(ctx context.Context, db entry.Database, conn *pgx.Conn) error {
		return sequence.Skip(ctx, conn, se.schemas(db), margin, open)
	})
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, DrainWithin)
	defer cancel()
	err = se.set.AwaitMarks(ctx, se.databases.IDs(), never)
	if err == nil {
		p := entry.Payload{Type: entry.TypeMarks, Marks: []entry.Mark{skippedMark}}
		_, err = se.group.ProposeIn(ctx, ballot, p.Append(nil))
	}
	if err == nil {
		err = se.mu.Await(ctx, func() bool { return !se.shard.mustSkip() })
	}
	if err != nil {
		return fmt.Errorf("wait for the sequence marks after a recovery: %w", err)
	}
	se.log.Info("sequences skipped the values that lost regions may have handed out", "values", margin)
	return nil
}

// skipLostValuesOf does the same for a shard that is being folded, and whose log was closed before
// the recovery. Main's marks cover its sequences from the fold on.
func (se *Session) skipLostValuesOf(ctx context.Context, x *Shard, in sequence.Schemas) error {
	se.mu.Lock()
	due := x.mustSkip()
	se.mu.Unlock()
	if !due {
		return nil
	}
	return sequence.Skip(ctx, se.ctl, in, se.set.recovered.SequenceMargin, false)
}
