package ledger

import (
	"maps"
	"math"
	"slices"

	"quorate/replication/entry"
)

// Coverage records which arrivals are covered by the sequence marks of one database.
type Coverage struct {
	Needed  bool     // there are, or may be, sequences to cover
	Covered uint64   // arrivals up to here need no further sample
	Marked  uint64   // the marks for arrivals up to here were proposed, and may not be chosen yet
	Wanted  uint64   // arrivals up to here must be covered even if nothing waits for them
	DDL     []uint64 // captured commits with DDL that may not be visible yet: about one per session at most
}

// Coverage returns that of a database. Confirmations depend on it from the first call until KeepDatabases leaves it out.
func (l *Ledger[N]) Coverage(db entry.Database) *Coverage {
	if l.coverages[db] == nil {
		if l.coverages == nil {
			l.coverages = make(map[entry.Database]*Coverage)
		}
		l.coverages[db] = &Coverage{}
	}
	return l.coverages[db]
}

// KeepDatabases forgets the coverage of all other databases.
func (l *Ledger[N]) KeepDatabases(kept []entry.Database) {
	maps.DeleteFunc(l.coverages, func(db entry.Database, _ *Coverage) bool { return !slices.Contains(kept, db) })
}

// covered returns the last arrival for which no database needs a sample.
func (l *Ledger[N]) covered() uint64 {
	least := uint64(math.MaxUint64)
	for _, c := range l.coverages {
		if c.Needed {
			least = min(least, c.Covered)
		}
	}
	return least
}

// NoteDDL records a commit that may have created a sequence.
func (l *Ledger[N]) NoteDDL(db entry.Database, xid uint64) {
	c := l.Coverage(db)
	c.Needed, c.DDL = true, append(c.DDL, xid)
	l.DDLCount++
}

// NoteDraw records that the WAL has a move of a sequence. The commit of that move may not have arrived yet, so the
// database needs samples until one has covered a later arrival.
func (l *Ledger[N]) NoteDraw(db entry.Database) {
	c := l.Coverage(db)
	c.Needed, c.Wanted = true, l.Arrivals+1
}

// WantSample asks for a sample of the sequences of some databases, although no position may wait for one. Sampled takes
// the result.
func (l *Ledger[N]) WantSample(databases ...entry.Database) (arrival uint64) {
	l.Arrivals++
	for _, db := range databases {
		c := l.Coverage(db)
		c.Needed, c.Wanted = true, l.Arrivals
	}
	return l.Arrivals
}

// Sampled reports whether marks cover the samples that WantSample has asked for. A database that has left needs none.
func (l *Ledger[N]) Sampled(arrival uint64, databases ...entry.Database) bool {
	return !slices.ContainsFunc(databases, func(db entry.Database) bool {
		c := l.coverages[db]
		return c != nil && c.Covered < arrival
	})
}

// CoverLast asks for a sample of a database's sequences that covers the last arrival.
func (l *Ledger[N]) CoverLast(db entry.Database) {
	c := l.Coverage(db)
	c.Needed, c.Wanted = true, max(c.Wanted, l.Arrivals)
}

// Marked reports whether all marks that an arrival needs in a database have been proposed.
func (l *Ledger[N]) Marked(arrival uint64, db entry.Database) bool {
	c := l.coverages[db]
	return c == nil || !c.Needed || max(c.Covered, c.Marked) >= arrival
}

// SampleDue reports whether something waits for a sample of a database's sequences.
func (l *Ledger[N]) SampleDue(c *Coverage) bool {
	return c.Needed && (len(l.Pending) > 0 || c.Wanted > c.Covered) && c.Covered < l.Arrivals
}
