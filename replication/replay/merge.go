package replay

import (
	"fmt"
	"slices"
	"strings"

	"quorate/replication/entry"
)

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
// same update, and during step 4 a part of those that it had in the end. For that, a second update of a row that was
// there before may not change a column that they read. Such an update begins a new run.
//
// Logical decoding would show fewer changes, and in another order. So nothing is merged in a database that has a subscriber: see order.go.

// merged is the operation of a merged run. Its rows have the plan's columns, and a value that no change has sent is Unchanged.
const merged entry.Op = 0xff

// fate is what a merged run has done with one key.
type fate struct {
	existed bool // the table had a row with the key before the run
	removed bool // that row has been deleted
	exists  bool // the table has a row with the key now
}

func (f fate) deleted() bool   { return f.removed }
func (f fate) transient() bool { return !f.existed && !f.exists }
func (f fate) updated() bool   { return f.existed && !f.removed }
func (f fate) inserted() bool  { return f.exists && !f.updated() }

// merges reports whether a change goes into a merged run. One begins where a run of one operation would end. plain says
// that such a run could take the change.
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
	return slices.Contains(x.columns, c.name) || strings.Contains(x.expressions, fmt.Sprintf(":varattno %d ", c.number)) || strings.Contains(x.expressions, wholeRow)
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

// part returns some columns of those rows of a merged run that have a fate.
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
