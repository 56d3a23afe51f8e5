package shard

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/jackc/pgx/v5"

	"quorate/paxosgroup"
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

// KeepDatabases forgets the sequences of all other databases. Those of a new one are sampled before the next
// confirmation. The caller holds mu.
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

// needSamples has no position confirmed before the sequences of this shard's databases were sampled. The caller holds mu.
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

// markUnlogged has all sequences read and marked if some schemas have unlogged ones, whose moves the WAL does not show.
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
