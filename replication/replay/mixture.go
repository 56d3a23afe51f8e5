package replay

import "quorate/replication/entry"

// mixture has the changes of a table whose rows are found by all their values, and which has no
// unique constraint. Their order does not count, only what is left of them in the end: a row that
// was inserted and deleted again was never there. So the server reads the table for all of them
// together, also where inserts and deletes take turns.
type mixture struct {
	rows []mixedRow
	now  map[string][]int // places in rows of those that have these values
}

// mixedRow is what a row was before, nil if it was inserted, and what it is now, nil if it is
// deleted.
type mixedRow struct{ was, is []entry.Value }

func (m *mixture) reset() {
	clear(m.rows)
	clear(m.now)
	m.rows = m.rows[:0]
}

// mixes reports whether the changes of p's table may be in a mixture.
func (a *applier) mixes(p *plan) bool {
	return p.whole && p.free && len(p.key) > 0 && !a.singly(p, entry.Update) && !p.target.casts
}

// mixture returns the run of p's table, which is or becomes one.
func (a *applier) mixture(p *plan) (*run, error) {
	r := &p.target.run
	if r.op != entry.Insert || r.plan != p || r.rows >= copyRowsMin {
		return a.run(p, entry.Update)
	}
	width := r.width()
	for at := 0; at < len(r.vals); at += width {
		a.becomes(r, mixedRow{is: append([]entry.Value(nil), r.vals[at:at+width]...)})
	}
	clear(r.vals)
	r.op, r.vals = entry.Update, r.vals[:0]
	return r, nil
}

// mix adds a change: of a row that was inserted (was is nil), deleted (is is nil) or updated.
func (a *applier) mix(p *plan, was, is []entry.Value) error {
	r, err := a.mixture(p)
	if err != nil {
		return err
	}
	row := mixedRow{was: was}
	if was != nil {
		a.key = appendKey(a.key[:0], was)
		if same := r.mixture.now[string(a.key)]; len(same) > 0 {
			last := same[len(same)-1]
			r.mixture.now[string(a.key)] = same[:len(same)-1]
			row, r.mixture.rows[last] = r.mixture.rows[last], mixedRow{}
		} else {
			row.was = a.keepRow(was, r)
		}
	}
	row.is = a.keepRow(is, r)
	a.becomes(r, row)
	r.rows++
	return a.sendFull(p.target)
}

// becomes adds a row that has its values from now on.
func (a *applier) becomes(r *run, row mixedRow) {
	if row.is != nil {
		if r.mixture.now == nil {
			r.mixture.now = make(map[string][]int)
		}
		a.key = appendKey(a.key[:0], row.is)
		r.mixture.now[string(a.key)] = append(r.mixture.now[string(a.key)], len(r.mixture.rows))
	}
	r.mixture.rows = append(r.mixture.rows, row)
}

// keepRow makes the values of a row valid until its run is sent.
func (a *applier) keepRow(row []entry.Value, r *run) []entry.Value {
	if row == nil {
		return nil
	}
	kept := make([]entry.Value, len(row))
	for i := range row {
		kept[i] = a.keep(row[i], r)
	}
	return kept
}

// sendMixture sends what is left of the changes. Deletes and updates find only rows that were
// there before.
func (a *applier) sendMixture(r *run) error {
	part := func(op entry.Op) *run {
		return &run{op: op, plan: r.plan, slot: r.slot, bytes: r.bytes, index: make(map[string]int)}
	}
	removed, updated, inserted := part(entry.Delete), part(entry.Update), part(entry.Insert)
	for _, row := range r.mixture.rows {
		switch {
		case row.was != nil && row.is != nil:
			updated.whole.of = append(updated.whole.of, a.take(updated, row.was))
			updated.whole.made = append(updated.whole.made, row.is...)
		case row.was != nil:
			a.take(removed, row.was)
		case row.is != nil:
			inserted.vals = append(inserted.vals, row.is...)
			inserted.rows++
		}
	}
	for _, part := range []*run{removed, updated} {
		if part.rows > 0 {
			if err := a.sendWhole(part); err != nil {
				return err
			}
		}
	}
	if inserted.rows > 0 {
		return a.sendPlain(inserted)
	}
	return nil
}
