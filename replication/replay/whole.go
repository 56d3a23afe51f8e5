package replay

import (
	"strconv"

	"quorate/replication/entry"
)

// Rows that are found by all their values are changed in runs because without a suitable
// index the server reads the whole table for each statement. Equal rows can stand for each
// other, so a run has each different row once, and how many of them change.
type wholeRun struct {
	counts []int // how many rows have the values of each row in vals

	// Updates also have what the rows become.
	of   []int         // the row in vals that each of them was
	made []entry.Value // all their values
}

func (w *wholeRun) reset() {
	clear(w.made)
	w.counts, w.of, w.made = w.counts[:0], w.of[:0], w.made[:0]
}

// take adds to a run the change of one more row that has these values, and returns its
// place among the different ones.
func (a *applier) take(r *run, row []entry.Value) int {
	a.key = appendKey(a.key[:0], row)
	at, ok := r.index[string(a.key)]
	if !ok {
		at = len(r.whole.counts)
		r.index[string(a.key)] = at
		r.whole.counts = append(r.whole.counts, 0)
		r.vals = append(r.vals, row...)
	}
	r.whole.counts[at]++
	r.rows++
	return at
}

// sendWhole sends a run of changes of rows that are found by all their values.
func (a *applier) sendWhole(r *run) error {
	p, w := r.plan, &r.whole
	want := expectation{rows: int64(r.rows), slot: r.slot, plan: p, want: "to delete"}
	if r.op == entry.Update {
		want.want = "to update"
	}
	s := newSearch(r)
	if r.rows == 1 || r.rows <= wholeFewMax && len(s.lookups) > 0 {
		want.rows = 1
		return a.sendSingly(r, want)
	}
	send := func(sql string) error {
		st := p.other(sql, func() *statement { return &statement{sql: sql, inOrder: anyInOrder(s.lookups)} })
		return a.pl.exec(st, s.params, want, s.formats...)
	}
	if s.deletesEachOnce() {
		return send(s.deleteEachOnce())
	}
	// What equal rows become is in a series that begins at their start.
	starts, end := make([]int, len(w.counts)), 0
	for i, n := range w.counts {
		starts[i], end = end, end+n
	}
	with := s.withFound(starts)
	if r.op == entry.Delete {
		return send(with + " DELETE" + p.target.from() + " USING " + s.found(nil, nil))
	}
	a.set = a.set[:0]
	for c := range p.cols {
		for i := range w.of {
			if r.changes(i, c) {
				a.set = append(a.set, c)
				break
			}
		}
	}
	made, next := make([]entry.Value, r.rows*len(a.set)), starts
	for i, of := range w.of {
		for n, c := range a.set {
			made[next[of]*len(a.set)+n] = w.made[i*len(p.cols)+c]
		}
		next[of]++
	}
	from := s.found(made, a.set)
	update := p.updating(a.set, func(c int) string { return p.unnestedFrom("f", c) }, func(assignments string) *statement {
		return &statement{sql: "UPDATE " + p.target.aliased() + " SET " + assignments + " FROM " + from}
	})
	return send(with + " " + update.sql)
}

// sendSingly sends a statement for each row of the run.
func (a *applier) sendSingly(r *run, want expectation) error {
	p, w, width := r.plan, &r.whole, r.width()
	if r.op == entry.Delete {
		for i, n := range w.counts {
			a.identify(r.vals[i*width:][:width])
			for range n {
				if err := a.pl.exec(p.deleteSomeStatement(a.nulls), a.params, want); err != nil {
					return err
				}
			}
		}
		return nil
	}
	for i, of := range w.of {
		a.identify(r.vals[of*width:][:width])
		a.set = a.set[:0]
		for c := range width {
			if r.changes(i, c) {
				a.set = append(a.set, c)
				a.params = append(a.params, parameterOf(&w.made[i*width+c]))
			}
		}
		if err := a.pl.exec(p.updateSomeStatement(a.set, a.nulls), a.params, want); err != nil {
			return err
		}
	}
	return nil
}

// changes reports whether update i of the run changes column c. Others keep their stored
// values, except for generated ones.
func (r *run) changes(i, c int) bool {
	width := r.width()
	return r.plan.cols[c].generated || !equal(&r.whole.made[i*width+c], &r.vals[r.whole.of[i]*width+c])
}

// nulls returns in how many of the run's different rows column i of the key is NULL.
func (r *run) nulls(i int) int {
	n := 0
	for width := r.width(); i < len(r.vals); i += width {
		if r.vals[i].Kind == entry.Null {
			n++
		}
	}
	return n
}

// appendInts appends the text form of an array of integers.
func appendInts(dst []byte, ints []int) []byte {
	dst = append(dst, '{')
	for i, n := range ints {
		if i > 0 {
			dst = append(dst, ',')
		}
		dst = strconv.AppendInt(dst, int64(n), 10)
	}
	return append(dst, '}')
}
