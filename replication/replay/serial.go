package replay

import (
	"context"
	"fmt"
	"slices"
	"strconv"

	"github.com/jackc/pgx/v5"

	"quorate/replication/entry"
	"quorate/replication/sequence"
)

// The leader logs the mark of a sequence beside the transaction that has used its values, and may die
// between the two. So replay notes the farthest value that it stores in each column that owns a sequence.

// sequenceName is the name by which marks refer to a sequence.
type sequenceName struct{ schema, name string }

// serial is an integer column that owns a sequence, in its table or in a parent of that table.
type serial struct {
	column    string
	sequence  sequenceName
	oid       uint32 // the sequence's oid
	ascending bool
	min, max  int64
}

// planSerial is a serial column with its place in the rows of a relation.
type planSerial struct {
	*serial
	source int
}

// farthest is the farthest value of a sequence that the batch has stored since the last call of Config.Stored.
type farthest struct {
	*serial
	table uint32
	value int64
}

func (t *target) loadSerials(ctx context.Context, conn *pgx.Conn) error {
	// OFFSET 0 spares the planner the search for an order of the joins, and keeps it from reading a whole catalog.
	rows, err := query(ctx, conn, `
		WITH RECURSIVE line (oid) AS (SELECT $1::oid UNION SELECT i.inhparent FROM line JOIN pg_inherits i ON i.inhrelid = line.oid)
		SELECT a.attname::text, n.nspname::text, c.relname::text, c.oid, s.seqincrement > 0, s.seqmin, s.seqmax
		  FROM line, LATERAL (SELECT d.objid, d.refobjsubid FROM pg_depend d WHERE d.refclassid = 'pg_class'::regclass AND d.refobjid = line.oid
		                         AND d.classid IS NOT DISTINCT FROM 'pg_class'::regclass AND d.deptype IN ('a', 'i') OFFSET 0) d,
		       LATERAL (SELECT s.seqrelid, s.seqincrement, s.seqmin, s.seqmax FROM pg_sequence s WHERE s.seqrelid = d.objid OFFSET 0) s,
		       LATERAL (SELECT c.oid, c.relname, c.relnamespace FROM pg_class c WHERE c.oid = s.seqrelid OFFSET 0) c,
		       LATERAL (SELECT n.nspname FROM pg_namespace n WHERE n.oid = c.relnamespace OFFSET 0) n,
		       LATERAL (SELECT a.attname FROM pg_attribute a WHERE a.attrelid = line.oid AND a.attnum = d.refobjsubid
		                   AND a.atttypid IN ('int2'::regtype, 'int4'::regtype, 'int8'::regtype) OFFSET 0) a`, t.oid)
	if err == nil {
		t.serials, err = pgx.CollectRows(rows, func(row pgx.CollectableRow) (s serial, err error) {
			err = row.Scan(&s.column, &s.sequence.schema, &s.sequence.name, &s.oid, &s.ascending, &s.min, &s.max)
			return s, err
		})
	}
	if err != nil {
		return fmt.Errorf("read the sequences of table %s: %w", t.shown, err)
	}
	return nil
}

// serialsOf finds the serial columns of a table in the rows of its relation.
func serialsOf(rel *entry.Relation, t *target) (serials []planSerial) {
	for i := range t.serials {
		if source := slices.IndexFunc(rel.Columns, func(c entry.Column) bool { return c.Name == t.serials[i].column }); source >= 0 {
			serials = append(serials, planSerial{&t.serials[i], source})
		}
	}
	return serials
}

// beyond reports whether the sequence reaches one value after another.
func (s *serial) beyond(value, other int64) bool {
	return value != other && value > other == s.ascending
}

// mayFollow reports whether the sequence can go on behind a value. A row with the last value of the
// range is taken for one that a user has numbered, because following it would exhaust the sequence.
func (s *serial) mayFollow(value int64) bool {
	if s.ascending {
		return value >= s.min && value < s.max
	}
	return value > s.min && value <= s.max
}

// noteSerials notes the values of a row that is inserted or updated.
func (a *applier) noteSerials(p *plan, c *entry.Change) {
	if c.Op == entry.Delete || a.touched != nil && a.touched.collecting {
		return
	}
	for _, s := range p.serials {
		if c.New[s.source].Kind != entry.Text {
			continue
		}
		value, err := strconv.ParseInt(string(c.New[s.source].Data), 10, 64)
		if err != nil || !s.mayFollow(value) { // the server refuses what is no number
			continue
		}
		if known, ok := a.stored[s.sequence]; !ok || s.beyond(value, known.value) {
			if a.stored == nil {
				a.stored = make(map[sequenceName]farthest)
			}
			a.stored[s.sequence] = farthest{s.serial, p.target.oid, value}
		}
	}
}

// noteMarks keeps marks for sendMarks, and forgets the stored values that they cover. A later mark of
// the batch may then set such a sequence back, as the leader's client has asked.
func (a *applier) noteMarks(marks []entry.Mark) {
	a.marks = append(a.marks, marks...)
	for _, m := range marks {
		name := sequenceName{m.Schema, m.Name}
		if known, ok := a.stored[name]; ok && !known.beyond(known.value, m.Value) {
			delete(a.stored, name)
		}
	}
}

// forgetSerials forgets the stored values of a table that is emptied with RESTART IDENTITY.
func (a *applier) forgetSerials(t *target) {
	for name, known := range a.stored {
		if known.table == t.oid {
			delete(a.stored, name)
		}
	}
}

func (a *applier) sendStored() error {
	if len(a.stored) == 0 || a.s.cfg.Stored == nil {
		return nil
	}
	if err := a.pl.drain(); err != nil {
		return err
	}
	stored := make([]sequence.Stored, 0, len(a.stored))
	for _, f := range a.stored {
		stored = append(stored, sequence.Stored{Sequence: f.oid, Table: f.table, Value: f.value})
	}
	clear(a.stored)
	if err := a.s.cfg.Stored(a.ctx, a.s.conn, stored); err != nil {
		return a.at(err)
	}
	return nil
}
