package replay

import (
	"encoding/binary"
	"fmt"
	"maps"
	"slices"
	"strings"

	"quorate/replication/entry"
)

// run is a series of changes to one table that one statement can apply:
//
//   - inserts of any kind: every order gives the same rows, and a row that is not
//     allowed is refused in any order;
//   - updates by key of all columns, on a table whose key is its only unique constraint,
//     if none changes the key: rows with different keys commute. Of two with the same key
//     the later one replaces the earlier;
//   - deletes by key;
//   - all three by turns, also beside further unique constraints, with a few statements: see merged;
//   - deletes of rows that are found by all their values: see keyless.go. All changes of such rows
//     if the table has no unique constraint: see mixture.
//
// A change of the table that does not fit sends the run first, so that a table's
// statements are in the order of the log. Tables do not wait for each other: replay
// checks no foreign keys and runs no triggers or rules, because the region that wrote
// the rows has done so.
type run struct {
	op    entry.Op // 0: empty
	plan  *plan
	rows  int
	bytes int
	vals  []entry.Value  // rows of width() values
	index map[string]int // for updates and deletes: the row of each key
	slot  uint64         // the slot of the first row

	set     []int    // the columns that an update assigns; nil: all but the key
	fates   []fate   // the fate of each row of a merged run
	whole   wholeRun // without a key
	mixture mixture
}

// A run is sent when it is full, and the server applies it while the next one is filled.
const (
	runRowsMax    = 8_192 // for inserts, which COPY takes
	changeRowsMax = 1_024 // for other changes
	runBytesMax   = 1 << 20
	// Without a key, the server may read the whole table for each run.
	wholeRowsMax  = 32_768
	wholeBytesMax = 4 << 20
	// wholeFewMax is the number of rows up to which an index finds them faster one by one.
	wholeFewMax = 8
	// copyRowsMin is the number of rows from which COPY is faster than INSERT … SELECT
	// FROM unnest.
	copyRowsMin = 1_000
	// sortRowsMin is the number of updates from which some are likely to be neighbours in the index.
	sortRowsMin = 64
)

// mayScan reports whether the server may read the whole table for a run that is not empty.
func (r *run) mayScan() bool { return r.op != entry.Insert && r.plan.whole }

func (r *run) full() bool {
	if r.mayScan() {
		return r.rows >= wholeRowsMax || r.bytes >= wholeBytesMax
	}
	return r.rows >= runRowsMax || r.op != entry.Insert && r.rows >= changeRowsMax || r.bytes >= runBytesMax
}

func (r *run) reset() {
	clear(r.vals) // releases the bodies
	r.op, r.plan, r.rows, r.bytes, r.vals = 0, nil, 0, 0, r.vals[:0]
	r.fates = r.fates[:0]
	r.whole.reset()
	r.mixture.reset()
	clear(r.index)
}

func (r *run) width() int {
	switch r.op {
	case entry.Insert, merged:
		return len(r.plan.cols)
	case entry.Delete:
		return len(r.plan.key)
	default:
		return len(r.plan.key) + len(r.assigned())
	}
}

// assigned returns the columns that a run of updates assigns.
func (r *run) assigned() []int {
	if r.set == nil {
		return r.plan.rest
	}
	return r.set
}

// sortByKey orders a run of updates by the length and the text of its keys, which for most keys is near to the
// order of their index. The server then finds most pages in the processor's cache. The run takes no further row.
func (r *run) sortByKey() {
	width := r.width()
	sorted := make([]entry.Value, 0, len(r.vals))
	for _, key := range slices.Sorted(maps.Keys(r.index)) {
		at := r.index[key] * width
		sorted = append(sorted, r.vals[at:at+width]...)
	}
	copy(r.vals, sorted)
}

// appendKey appends an unambiguous form of a row's key.
func appendKey(dst []byte, key []entry.Value) []byte {
	for i := range key {
		dst = append(dst, byte(key[i].Kind))
		dst = binary.AppendUvarint(dst, uint64(len(key[i].Data)))
		dst = append(dst, key[i].Data...)
	}
	return dst
}

// appendArray appends column c of the run as the text form of an array.
func (r *run) appendArray(dst []byte, c int) []byte { return appendArray(dst, r.vals, r.width(), c) }

func appendArray(dst []byte, vals []entry.Value, width, c int) []byte {
	dst = append(dst, '{')
	for i := c; i < len(vals); i += width {
		if i != c {
			dst = append(dst, ',')
		}
		v := &vals[i]
		if v.Kind == entry.Null {
			dst = append(dst, "NULL"...)
			continue
		}
		if isNumber(v.Data) {
			dst = append(dst, v.Data...)
			continue
		}
		dst = append(dst, '"')
		rest := v.Data
		for n := 0; n < len(rest); n++ {
			if rest[n] == '"' || rest[n] == '\\' {
				dst = append(dst, rest[:n]...)
				dst = append(dst, '\\', rest[n])
				rest, n = rest[n+1:], -1
			}
		}
		dst = append(dst, rest...)
		dst = append(dst, '"')
	}
	return append(dst, '}')
}

// isNumber reports whether v needs no quotes in an array, to speed up the most common
// values.
func isNumber(v []byte) bool {
	if len(v) == 0 || len(v) > 20 {
		return false
	}
	for _, b := range v {
		if (b < '0' || b > '9') && b != '-' && b != '.' {
			return false
		}
	}
	return true
}

// appendCopy appends the run's rows in COPY's text format.
func (r *run) appendCopy(dst []byte) []byte {
	width := r.width()
	for i := range r.vals {
		v := &r.vals[i]
		if v.Kind == entry.Null {
			dst = append(dst, '\\', 'N')
		} else {
			dst = appendCopyValue(dst, v.Data)
		}
		if (i+1)%width == 0 {
			dst = append(dst, '\n')
		} else {
			dst = append(dst, '\t')
		}
	}
	return dst
}

func appendCopyValue(dst, v []byte) []byte {
	start := 0
	for i, b := range v {
		var c byte
		switch b {
		case '\\':
			c = '\\'
		case '\n':
			c = 'n'
		case '\r':
			c = 'r'
		case '\t':
			c = 't'
		default:
			continue
		}
		dst = append(dst, v[start:i]...)
		dst = append(dst, '\\', c)
		start = i + 1
	}
	return append(dst, v[start:]...)
}

// An application inserts, updates and deletes in one table by turns, and its tables have further unique indexes. A
// merged run takes all of that, and keeps what has become of each key. It is sent in this order:
//
//  1. The rows that were there before the run, and have been deleted, are deleted.
//  2. The keys that have come and gone within the run must find no row, as their inserts would have shown.
//  3. The remaining rows that were there before are updated, in the order of their first updates.
//  4. The new rows are inserted, with their last values.
//
// So each key must find the table as its first change expects it. No unique index or exclusion constraint refuses a
// row on the way: as far as these can see, the table has during step 3 a part of the rows that the leader had at the
// same update, and during step 4 a part of the rows that it had in the end. For that, a second update of a row that was
// there before may not change a column that they read. Such an update begins a new run.
//
// Logical decoding would show fewer changes, and in another order. So nothing is merged in a database that has a subscriber: see ordering.

// merged is the operation of a merged run. Its rows have the plan's columns, and a value that no change has sent is Unchanged.
const merged entry.Op = 0xff

// fate is what a merged run has done with one key.
type fate struct {
	existed bool // the table had a row with the key before the run
	removed bool // the former row has been deleted
	exists  bool // the table has a row with the key now
}

func (f fate) deleted() bool   { return f.removed }
func (f fate) transient() bool { return !f.existed && !f.exists }
func (f fate) updated() bool   { return f.existed && !f.removed }
func (f fate) inserted() bool  { return f.exists && !f.updated() }

// merges reports whether a change goes into a merged run. A merged run begins where a run of one operation would end.
// plain says that such a run could take the change.
func (a *applier) merges(p *plan, op entry.Op, plain bool) bool {
	r := &p.target.run
	return a.ordering == unobserved && p.mergeable && !a.singly(p, op) && !(plain && (r.op == 0 || r.op == op))
}

// merge adds a change that keeps its key, which old has. row is nil for a delete.
func (a *applier) merge(p *plan, op entry.Op, old, row []entry.Value) error {
	r, err := a.run(p, merged)
	if err != nil {
		return err
	}
	a.key = appendKey(a.key[:0], a.keyOf(p, old))
	n, known := r.index[string(a.key)]
	if !known {
		n = a.hold(r, old, op != entry.Insert)
	}
	f, held := &r.fates[n], r.row(n)
	// A change that contradicts the run fails in the next one.
	contradicts := f.exists == (op == entry.Insert)
	again := known && op == entry.Update && f.updated()
	if contradicts || again && p.changesUntoldInput(func(k int) *entry.Value { return &held[k] }, row) || again && p.changesConstrained(held, row) {
		if err := a.sendRun(p.target); err != nil {
			return err
		}
		return a.merge(p, op, old, row)
	}
	f.exists = op != entry.Delete
	if op == entry.Delete {
		f.removed = f.existed
		return a.sendFull(p.target)
	}
	for _, k := range p.rest {
		if v := row[p.cols[k].source]; v.Kind != entry.Unchanged {
			held[k] = a.keep(v, r)
		}
	}
	return a.sendFull(p.target)
}

// hold adds the row for the key in a.key to a merged run, and returns its number.
func (a *applier) hold(r *run, old []entry.Value, exists bool) int {
	p, n := r.plan, r.rows
	r.rows++
	r.index[string(a.key)] = n
	r.fates = append(r.fates, fate{existed: exists, exists: exists})
	for range p.cols {
		r.vals = append(r.vals, entry.Value{Kind: entry.Unchanged})
	}
	for _, k := range p.key {
		r.row(n)[k] = a.keep(old[p.cols[k].source], r)
	}
	return n
}

func (r *run) row(n int) []entry.Value { return r.vals[n*r.width():][:r.width()] }

// changesConstrained reports whether an update gives a held row another value in a column of p.constrained.
func (p *plan) changesConstrained(held, row []entry.Value) bool {
	return slices.ContainsFunc(p.constrained, func(k int) bool {
		v := &row[p.cols[k].source]
		return v.Kind != entry.Unchanged && !equal(v, &held[k])
	})
}

// constrains reports whether a unique index or an exclusion constraint may read a column.
func (t *target) constrains(c *targetColumn) bool {
	return slices.ContainsFunc(t.indexes, func(x targetIndex) bool { return x.reads(c) })
}

func (x *targetIndex) reads(c *targetColumn) bool {
	const wholeRow = ":varattno 0 "
	return slices.Contains(x.columns, c.name) || strings.Contains(x.expressions, fmt.Sprintf(":varattno %d ", c.number)) ||
		strings.Contains(x.expressions, wholeRow)
}

func (a *applier) sendMerged(r *run) error {
	if deleted := r.part(entry.Delete, r.plan.key, fate.deleted); deleted.rows > 0 {
		if err := a.sendPlain(deleted); err != nil {
			return err
		}
	}
	if transient := r.part(entry.Delete, r.plan.key, fate.transient); transient.rows > 0 {
		if err := a.sendExpecting(transient, 0); err != nil {
			return err
		}
	}
	for _, updated := range r.updates() {
		if err := a.sendPlain(updated); err != nil {
			return err
		}
	}
	if inserted := r.part(entry.Insert, r.plan.all(), fate.inserted); inserted.rows > 0 {
		return a.sendPlain(inserted)
	}
	return nil
}

// part returns a run with the given columns of the rows of a merged run whose fate passes has.
func (r *run) part(op entry.Op, columns []int, has func(fate) bool) *run {
	part := &run{op: op, plan: r.plan, slot: r.slot}
	for n, f := range r.fates {
		if has(f) {
			part.vals, part.rows = appendColumns(part.vals, r.row(n), columns), part.rows+1
		}
	}
	return part
}

// updates returns the updates of a merged run in their order. Neighbours share a run if they set the same columns: the
// log leaves out a value that is stored apart and has not changed. An update of the inputs of generated columns does not
// keep the order of its rows, which other unique indexes need. There each row has its own run.
func (r *run) updates() (parts []*run) {
	p := r.plan
	shares := p.free || !p.target.hasGenerated()
	var last *run
	var set []int
	for n, f := range r.fates {
		if !f.updated() {
			continue
		}
		row := r.row(n)
		set = slices.DeleteFunc(append(set[:0], p.rest...), func(k int) bool { return row[k].Kind == entry.Unchanged })
		if last == nil || !shares || !slices.Equal(set, last.set) {
			last = &run{op: entry.Update, plan: p, slot: r.slot, set: slices.Clone(set)}
			parts = append(parts, last)
		}
		last.vals, last.rows = appendColumns(appendColumns(last.vals, row, p.key), row, set), last.rows+1
	}
	return parts
}

func appendColumns(dst, row []entry.Value, columns []int) []entry.Value {
	for _, k := range columns {
		dst = append(dst, row[k])
	}
	return dst
}

// Replay saves work by folding three updates of a row into one, by sorting, and by collecting the rows of each table. A
// replication slot of this region would show that: its consumer would miss changes, and get a line before its invoice.
// So while the database has such a subscriber, each change is applied in its place.

// ordering is what a transaction knows about subscribers.
type ordering uint8

const (
	// notAsked: the changes keep their order, which costs nothing while no table has had two. Most small batches never ask.
	notAsked ordering = iota
	subscribed
	unobserved
)

// subscribedSQL first gives the transaction an id. A replication slot that is made after that does not decode it.
const subscribedSQL = `SELECT CASE WHEN pg_catalog.pg_current_xact_id() IS NOT NULL THEN EXISTS (` + slotsOfOthers + `) END`

// keepOrder is called before a change of a table. It sends the changes of other tables, unless nobody observes their order.
func (a *applier) keepOrder(t *target) error {
	if a.ordering == notAsked && t.changed {
		if err := a.pl.drain(); err != nil {
			return err
		}
		var observed bool
		if err := queryRow(a.ctx, a.s.conn, subscribedSQL).Scan(&observed); err != nil {
			return fmt.Errorf("look for subscribers of this database: %w", err)
		}
		if a.ordering = unobserved; observed {
			a.ordering = subscribed
		}
	}
	t.changed = true
	if a.ordering == unobserved || len(a.dirty) == 0 || len(a.dirty) == 1 && a.dirty[0] == t {
		return nil
	}
	return a.sendRuns()
}

// singly reports whether a change is applied by itself. A statement for many rows keeps the order only of inserts. After a
// conflict all changes are applied singly. Without a key that can take long, so there it holds only for the table at fault. A
// large row is always applied singly.
func (a *applier) singly(p *plan, op entry.Op) bool {
	return a.large || a.ordering == subscribed && op != entry.Insert || a.rowByRow && (!p.whole || a.s.fallbacks.suspects[p.target.shown])
}
