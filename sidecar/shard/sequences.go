package shard

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/replication/sequence"
	"quorate/sidecar/cluster/placement"
)

// Scope says what a sample does about each sequence.
type Scope = placement.Scope[*Shard]

// Tenure is a shard that this region leads, and in which term.
type Tenure = placement.Tenure[*Shard]

// marksPerEntry keeps an entry within the lock table of a follower, which locks each sequence that it sets.
const marksPerEntry = 500

// ProposeMarks proposes marks of one database's sequences in the logs that this region leads.
func ProposeMarks(ctx context.Context, db entry.Database, led []Tenure, marks map[*Shard][]entry.Mark) error {
	for _, t := range led {
		for part := range slices.Chunk(marks[t.Log], marksPerEntry) {
			p := entry.Payload{Type: entry.TypeMarks, Header: entry.Header{Database: db}, Marks: part}
			if _, err := t.Log.group.ProposeIn(ctx, t.Term, p.Append(nil)); err != nil {
				return err
			}
		}
	}
	return nil
}

// KeepDatabases forgets the sequences of all other databases. The sequences of a new database are sampled before
// the next confirmation. The caller holds mu.
func (set *Set) KeepDatabases(kept []entry.Database) {
	set.ledger.KeepDatabases(kept)
	maps.DeleteFunc(set.marks, func(db entry.Database, _ *placement.Marks) bool { return !slices.Contains(kept, db) })
	for _, db := range kept {
		if db == entry.FirstDatabase || set.marks[db] != nil {
			continue
		}
		set.ledger.NoteDraw(db)
		if marks, main := set.DirectoryOf(db).Marks, &set.main.role; !main.proposing.IsZero() || !main.restart.IsZero() {
			marks.Tracker = sequence.NewTracker()
		}
	}
}

// ForgetMarks begins a new incarnation. The caller holds mu.
func (set *Set) ForgetMarks() { clear(set.marks) }

// needSamples keeps every position from being confirmed until the sequences of this shard's databases were sampled. The caller holds mu.
func (se *Session) needSamples() {
	for _, db := range se.databases.IDs() {
		se.set.ledger.NoteDraw(db)
	}
}

// changeTrackers replaces the trackers of this shard's databases, which may be nil. The caller holds mu.
func (se *Session) changeTrackers(change func(entry.Database, *sequence.Tracker) *sequence.Tracker) {
	for _, db := range se.databases.IDs() {
		marks := se.set.DirectoryOf(db).Marks
		marks.Tracker = change(db, marks.Tracker)
	}
}

// AwaitMarks returns when marks cover a new sample of the sequences of some databases, or when gaveUp holds.
func (set *Set) AwaitMarks(ctx context.Context, databases []entry.Database, gaveUp func() bool) error {
	var sampled uint64
	set.mu.Update(func() {
		connected := slices.DeleteFunc(slices.Clone(databases), func(db entry.Database) bool { return db != entry.FirstDatabase && set.marks[db] == nil })
		sampled = set.ledger.WantSample(connected...)
	})
	return set.mu.Await(ctx, func() bool { return gaveUp() || set.ledger.Sampled(sampled, databases...) })
}

func never() bool { return false }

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
	defer se.mu.Unlock()
	for _, db := range se.databases.IDs() {
		se.set.DirectoryOf(db).EndTenure(se.shard, se.set.MustStartOver())
	}
	se.needSamples()
	return nil
}

func (se *Session) raiseToLastMarks(ctx context.Context) error {
	last := make(map[entry.Database][]entry.Mark)
	se.mu.Lock()
	for _, db := range se.databases.IDs() {
		if marks := se.set.DirectoryOf(db).LastMarks(se.shard); len(marks) > 0 {
			last[db] = marks
		}
	}
	se.mu.Unlock()
	if len(last) == 0 {
		return nil
	}
	return se.inEachDatabase(ctx, func(ctx context.Context, db entry.Database, conn *pgx.Conn) error {
		if last[db] == nil {
			return nil
		}
		return sequence.Raise(ctx, conn, last[db])
	})
}

// releaseSequences stops handing out values of a shard's sequences in a term, before the entry
// with which the shard leaves this log. When it returns nil,
// the last mark has been proposed, and sessions that draw values are ended as on a follower.
func (se *Session) releaseSequences(ctx context.Context, x *Shard, term paxosgroup.Ballot) error {
	if err := se.markUnlogged(ctx, x.Snapshot().Placement.Schemas); err != nil {
		return fmt.Errorf("mark the unlogged sequences of shard %s: %w", x.name, err)
	}
	se.mu.Update(func() { se.set.Directory().Release(x, term) })
	if err := se.set.AwaitMarks(ctx, []entry.Database{entry.FirstDatabase}, never); err != nil {
		se.mu.Update(func() { se.set.Directory().Release(x, paxosgroup.Ballot{}) })
		return fmt.Errorf("wait for the last sequence marks of shard %s: %w", x.name, err)
	}
	return nil
}

// markUnlogged has all sequences read and marked if some schemas have unlogged sequences, whose moves the WAL does not show.
func (se *Session) markUnlogged(ctx context.Context, schemas []string) error {
	var some bool
	err := se.Control(ctx, func(ctx context.Context, conn *pgx.Conn) (err error) {
		some, err = sequence.AnyUnlogged(ctx, conn, schemas)
		return err
	})
	if err != nil || !some {
		return err
	}
	se.mu.Update(func() {
		if marks := se.set.Directory().Marks; marks.Tracker != nil { // the first sample for another tracker reads all
			marks.Tracker = marks.Tracker.Without(func(string) bool { return false })
		}
	})
	return se.set.AwaitMarks(ctx, []entry.Database{entry.FirstDatabase}, never)
}

// statementsWithin is how long a transfer waits for statements that began while the server was writable. A
// statement that draws values later is caught by its COMMIT, as on a follower.
const statementsWithin = 50 * time.Millisecond

// dropMargins lowers the marks of this log's sequences before a planned transfer, so that the next leader skips
// few values. The transfer is safe whether or not the new marks are chosen, so it does not wait for them beyond
// until.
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

// FormerClusterIDs returns the ids that the cluster had before recoveries.
func (s *Shard) FormerClusterIDs() []string { return s.set.recovered.FormerIDs() }

// ContinuedClusterIDs returns the former ids whose whole log the cluster still has, because only adoptions have followed.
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

// skipLostValuesOf is skipLostValues for a shard that is being folded, and whose log was closed before the
// recovery. Main's marks cover its sequences from the fold on.
func (se *Session) skipLostValuesOf(ctx context.Context, x *Shard, in sequence.Schemas) error {
	se.mu.Lock()
	due := x.mustSkip()
	se.mu.Unlock()
	if !due {
		return nil
	}
	return sequence.Skip(ctx, se.ctl, in, se.set.recovered.SequenceMargin, false)
}
