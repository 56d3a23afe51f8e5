package replay

import (
	"bytes"
	"fmt"
	"slices"
	"strings"

	"quorate/replication/entry"
	"quorate/replication/verify"
)

func (a *applier) change(c *entry.Change) error {
	switch c.Op {
	case entry.Insert, entry.Update, entry.Delete:
		if a.waits(c.Relation) {
			return nil
		}
		p, err := a.plan(c.Relation)
		if isMissing(err) {
			a.wait(c.Relation)
			return nil
		}
		if err != nil || a.s.cfg.Omitted[p.target.oid] {
			return err
		}
		if err := a.lift(p.target); err != nil {
			return err
		}
		if err := a.unpublish(c.Relation.Schema); err != nil {
			return err
		}
		a.noteMisfits(p)
		a.noteSerials(p, c)
		if a.touched != nil {
			if over, err := a.passOver(p, c); over || err != nil {
				return err
			}
		}
		if err := a.keepOrder(p.target); err != nil {
			return err
		}
		if a.s.fallbacks.compressed[p.target.shown] {
			return a.rowWithEitherCompression(p, c)
		}
		return a.changeRow(p, c)
	case entry.Truncate:
		if a.touched != nil && a.touched.collecting {
			return unfit("it emptied a table (TRUNCATE)")
		}
		if err := a.beforeTruncate(c.Truncate); err != nil {
			return err
		}
		return a.truncate(c)
	case entry.DDL:
		return a.ddl(c)
	case entry.Message:
		switch c.Prefix {
		case entry.SessionPrefix:
			return a.session(c.Content)
		case entry.ContentsPrefix:
			return a.contents(c)
		case entry.LargeObjectPrefix:
			return a.largeObject(c.Content)
		case entry.SequencePrefix:
			return a.setSequence(c.Content)
		case entry.SnapshotPrefix:
			return a.takeSnapshot(c.Content)
		case entry.AnalyzePrefix:
			return a.queueAnalyze(c.Content)
		case entry.GuessPrefix:
			return a.guess(c.Content)
		case entry.BuildsPrefix:
			a.noteBuilds(c.Content)
			return nil
		}
		name, ours := strings.CutPrefix(c.Prefix, entry.CommandPrefix)
		switch {
		case !strings.HasPrefix(c.Prefix, entry.ReservedPrefix):
			return a.emit(c)
		case !ours: // does not concern the database
		case a.s.cfg.States[name] != nil:
			return a.state(name, a.s.cfg.States[name], c.Content)
		case a.touched != nil && name == verify.Command: // a comparison has no meaning during a repair
		case a.s.cfg.Commands[name] != nil:
			return a.command(name, a.s.cfg.Commands[name], c.Content)
		}
		return nil
	}
	return fmt.Errorf("change of unknown kind %d", c.Op)
}

func (a *applier) changeRow(p *plan, c *entry.Change) error {
	if size := c.Bytes(); size >= runBytesMax && !a.large {
		return a.changeLargeRow(p, c, size)
	}
	switch c.Op {
	case entry.Insert:
		return a.insert(p, c)
	case entry.Update:
		return a.update(p, c)
	default:
		return a.remove(p, c)
	}
}

func (a *applier) plan(rel *entry.Relation) (*plan, error) {
	cache := a.s.plans
	if p := cache.last; p != nil && p.rel == rel {
		return p, nil
	}
	p := cache.plans[rel]
	if p == nil {
		if err := a.pl.drain(); err != nil {
			return nil, err
		}
		var err error
		if p, err = cache.load(a.ctx, a.s.conn, rel, a.overridesOf(rel.Schema+"."+rel.Name)); err != nil {
			return nil, err
		}
	}
	cache.last = p
	return p, nil
}

func (a *applier) insert(p *plan, c *entry.Change) error {
	if r := &p.target.run; r.op == entry.Update && r.plan == p && a.mixes(p) {
		return a.mix(p, nil, a.keyOf(p, c.New))
	}
	if a.merges(p, entry.Insert, true) {
		return a.merge(p, entry.Insert, c.New, c.New)
	}
	if !a.singly(p, entry.Insert) && !p.target.casts && len(p.cols) > 0 {
		r, err := a.run(p, entry.Insert)
		if err != nil {
			return err
		}
		for i := range p.cols {
			r.vals = append(r.vals, a.keep(c.New[p.cols[i].source], r))
		}
		r.rows++
		return a.sendFull(p.target)
	}
	a.params = a.params[:0]
	for i := range p.cols {
		a.params = append(a.params, parameterOf(&c.New[p.cols[i].source]))
	}
	return a.pl.exec(p.insertStatement(), a.params, expectation{rows: 1, slot: a.slot, plan: p, want: "to insert", key: a.shownKey(p, c.New)})
}

func (a *applier) shownKey(p *plan, vals []entry.Value) string {
	if !a.rowByRow {
		return ""
	}
	return rowKey(p, vals)
}

func (a *applier) update(p *plan, c *entry.Change) error {
	old := c.New
	if c.OldKind != 0 {
		old = c.Old
	}
	if len(p.key) == 0 && !p.whole {
		return &ConflictError{Slot: a.slot, Table: p.target.shown, Want: "a replica identity for an update"}
	}
	keySame := true
	if c.OldKind != 0 {
		for _, k := range p.key {
			n := &c.New[p.cols[k].source]
			if n.Kind != entry.Unchanged && !equal(n, &old[p.cols[k].source]) {
				keySame = false
				break
			}
		}
	}
	sent := 0 // columns of the rest
	for _, k := range p.rest {
		if c.New[p.cols[k].source].Kind != entry.Unchanged {
			sent++
		}
	}
	restSent := sent == len(p.rest)
	for _, k := range p.key {
		if old[p.cols[k].source].Kind == entry.Unchanged {
			return &ConflictError{Slot: a.slot, Table: p.target.shown, Want: "the value of each key column"}
		}
	}
	if c.OldKind != 0 && a.mixes(p) {
		was := slices.Clone(a.keyOf(p, c.Old))
		is := a.keyOf(p, c.New)
		for i := range is {
			if is[i].Kind == entry.Unchanged {
				is[i] = was[i]
			}
		}
		return a.mix(p, was, is)
	}
	if keySame && sent > 0 && a.merges(p, entry.Update, restSent && p.free) {
		return a.merge(p, entry.Update, old, c.New)
	}
	allRest := keySame && restSent && !p.whole && !p.hasGeneratedKey()
	if allRest && p.free && len(p.rest) > 0 && !a.singly(p, entry.Update) && !p.target.casts {
		return a.updateInRun(p, c, old)
	}
	if err := a.sendRun(p.target); err != nil {
		return err
	}
	a.identify(a.keyOf(p, old))
	want := expectation{rows: 1, slot: a.slot, plan: p, want: "to update", key: a.shownKey(p, old)}
	if allRest && len(a.nulls) == 0 {
		for _, k := range p.rest {
			a.params = append(a.params, parameterOf(&c.New[p.cols[k].source]))
		}
		return a.pl.exec(p.updateAllStatement(), a.params, want)
	}
	a.set = a.set[:0]
	for k := range p.cols {
		n := &c.New[p.cols[k].source]
		if n.Kind == entry.Unchanged {
			continue
		}
		// A value known to be unchanged is left alone; that is always known for the
		// key. The server may compute another generated value all the same.
		if !p.cols[k].generated && (c.OldKind == 'O' && equal(n, &c.Old[p.cols[k].source]) || keySame && !p.whole && isKey(p, k)) {
			continue
		}
		a.set = append(a.set, k)
		a.params = append(a.params, parameterOf(n))
	}
	return a.pl.exec(p.updateSomeStatement(a.set, a.nulls), a.params, want)
}

// keyOf returns the values of a row's key, until the next call: all that are written if p is whole.
func (a *applier) keyOf(p *plan, vals []entry.Value) []entry.Value {
	a.row = a.row[:0]
	for _, k := range p.key {
		a.row = append(a.row, vals[p.cols[k].source])
	}
	return a.row
}

// identify makes the values of a row's key the parameters of its statement, and notes
// those that are NULL.
func (a *applier) identify(key []entry.Value) {
	a.params, a.nulls = a.params[:0], a.nulls[:0]
	for i := range key {
		if key[i].Kind == entry.Null {
			a.nulls = append(a.nulls, i)
		} else {
			a.params = append(a.params, parameterOf(&key[i]))
		}
	}
}

func isKey(p *plan, col int) bool {
	return slices.Contains(p.key, col)
}

func equal(a, b *entry.Value) bool { return a.Kind == b.Kind && bytes.Equal(a.Data, b.Data) }

func (a *applier) updateInRun(p *plan, c *entry.Change, old []entry.Value) error {
	r, err := a.run(p, entry.Update)
	if err != nil {
		return err
	}
	width := r.width()
	start := len(r.vals)
	for _, k := range p.key {
		r.vals = append(r.vals, old[p.cols[k].source])
	}
	a.key = appendKey(a.key[:0], r.vals[start:])
	if row, ok := r.index[string(a.key)]; ok {
		r.vals = r.vals[:start]
		at := row*width + len(p.key)
		if p.changesUntoldInput(func(k int) *entry.Value { return &r.vals[at+slices.Index(p.rest, k)] }, c.New) {
			if err := a.sendRun(p.target); err != nil {
				return err
			}
			return a.updateInRun(p, c, old)
		}
		for i, k := range p.rest {
			r.vals[at+i] = a.keep(c.New[p.cols[k].source], r)
		}
		return a.sendFull(p.target)
	}
	for i := start; i < len(r.vals); i++ {
		r.vals[i] = a.keep(r.vals[i], r)
	}
	for _, k := range p.rest {
		r.vals = append(r.vals, a.keep(c.New[p.cols[k].source], r))
	}
	r.index[string(a.key)] = r.rows
	r.rows++
	return a.sendFull(p.target)
}

func (a *applier) remove(p *plan, c *entry.Change) error {
	if len(p.key) == 0 && !p.whole {
		return &ConflictError{Slot: a.slot, Table: p.target.shown, Want: "a replica identity for a delete"}
	}
	if a.mixes(p) {
		return a.mix(p, a.keyOf(p, c.Old), nil)
	}
	if a.merges(p, entry.Delete, true) {
		return a.merge(p, entry.Delete, c.Old, nil)
	}
	if !a.singly(p, entry.Delete) && !p.target.casts && len(p.key) > 0 {
		r, err := a.run(p, entry.Delete)
		if err != nil {
			return err
		}
		if p.whole {
			a.take(r, a.keepRow(a.keyOf(p, c.Old), r))
			return a.sendFull(p.target)
		}
		for _, k := range p.key {
			r.vals = append(r.vals, a.keep(c.Old[p.cols[k].source], r))
		}
		r.rows++ // a repeated key makes the row count wrong, as it should
		return a.sendFull(p.target)
	}
	if err := a.sendRun(p.target); err != nil {
		return err
	}
	a.identify(a.keyOf(p, c.Old))
	return a.pl.exec(p.deleteSomeStatement(a.nulls), a.params, expectation{rows: 1, slot: a.slot, plan: p, want: "to delete", key: a.shownKey(p, c.Old)})
}

func (a *applier) truncate(c *entry.Change) error {
	if len(c.Truncate) == 0 {
		return nil
	}
	if err := a.sendRuns(); err != nil {
		return err
	}
	a.stopPrefetch()
	var tables []string
	var targets []*target
	var first *plan
	for _, rel := range c.Truncate {
		if a.waits(rel) {
			continue
		}
		p, err := a.plan(rel)
		if isMissing(err) {
			a.wait(rel)
			continue
		}
		if err != nil {
			return err
		}
		if err := a.lift(p.target); err != nil {
			return err
		}
		if first == nil {
			first = p
		}
		tables = append(tables, p.target.only()+p.target.name)
		targets = append(targets, p.target)
	}
	if len(tables) == 0 {
		return nil
	}
	if err := a.emptied(targets); err != nil {
		return err
	}
	sql := "TRUNCATE " + strings.Join(tables, ", ")
	if c.Restart {
		sql += " RESTART IDENTITY"
		for _, t := range targets {
			a.forgetSerials(t)
		}
	}
	// The leader has emptied every table that refers to these, but the list has only the published ones. It lacks
	// unlogged tables, and the partitioned tables that own a foreign key.
	return a.pl.query(sql+" CASCADE", nil, expectation{anyRows: true, slot: a.slot, plan: first, want: "to empty"})
}
