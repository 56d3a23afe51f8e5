package replay

import (
	"bytes"
	"fmt"
	"runtime"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgproto3"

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
	sent := 0 // how many columns beside the key were sent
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

// keyOf returns the values of a row's key, which are valid until the next call. If p is whole, the key has all written columns.
func (a *applier) keyOf(p *plan, vals []entry.Value) []entry.Value {
	a.row = a.row[:0]
	for _, k := range p.key {
		a.row = append(a.row, vals[p.cols[k].source])
	}
	return a.row
}

// identify makes the values of a row's key the parameters of its statement, and notes the columns that are NULL.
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
	// The leader has emptied every table that refers to these tables, but the list has only the published ones. It
	// lacks unlogged tables, and the partitioned tables that own a foreign key.
	return a.pl.query(sql+" CASCADE", nil, expectation{anyRows: true, slot: a.slot, plan: first, want: "to empty"})
}

// The log has all values of an updated row, and not which of them the client has set. Mostly it does no harm to assign
// them all. But the server computes a generated column again as soon as a statement names one of its inputs. For
// SET views = views + 1 beside a tsvector, that would parse the text, store the vector again and index all its words, and
// might give it a value that the leader does not have. So inputs are assigned only in rows where they differ.

// assigning is how an update writes some columns of its plan.
type assigning struct {
	plan  *plan
	set   []int
	value func(c int) string
}

// branch is one UPDATE, for the rows that meet its conditions.
type branch struct {
	conditions []string
	columns    []int
}

// updating builds the update of the columns in set. form returns an UPDATE with some assignments, which ends in its WHERE.
func (p *plan) updating(set []int, value func(c int) string, form func(assignments string) *statement) *statement {
	u := assigning{plan: p, set: set, value: value}
	comparison := p.comparison(set, value)
	branches := u.branches()
	var st *statement
	var parts, counts []string
	for i, b := range branches {
		st = form(u.assignments(b.columns))
		if len(b.conditions) > 0 {
			st.sql += " AND " + opaque(b.conditions)
		}
		if st.sql += comparison; len(branches) == 1 {
			return st
		}
		if comparison == "" {
			st.sql += " RETURNING true"
		}
		parts, counts = append(parts, fmt.Sprintf("b%d AS (%s)", i, st.sql)), append(counts, fmt.Sprintf("SELECT FROM b%d", i))
	}
	// All parts see the rows as they were before the statement, so each row meets the conditions of exactly one.
	st.sql = "WITH " + strings.Join(parts, ", ") + " " + strings.Join(counts, " UNION ALL ")
	return st
}

// branches divides the rows by the inputs that change in them. The inputs of a column whose value is not in the log come
// first: unless one of them has changed, the leader has not computed that column, and no change of another input may have
// it computed here. Among these inputs, the inputs of proved expressions come last, because only they change without a
// report.
func (u assigning) branches() (all []branch) {
	p := u.plan
	var written, fixed, ofUnproved, ofProved, ofOthers []int
	for _, c := range u.set {
		switch column := p.cols[c].targetColumn; {
		case p.computed(c):
			continue
		case column.identityAlways && p.ordinary.identity == nil:
			fixed = append(fixed, c)
			continue
		case p.whole: // the log has the old values, so set has only what changes
		case u.feeds(column, func(g *targetColumn) bool { return !g.proved && u.untold(g) }):
			ofUnproved = append(ofUnproved, c)
		case u.feeds(column, u.untold):
			ofProved = append(ofProved, c)
		case u.feeds(column, nil):
			ofOthers = append(ofOthers, c)
		}
		written = append(written, c)
	}
	var conditions []string
	if fixed != nil {
		conditions = append(conditions, u.same(fixed))
	}
	for _, inputs := range [][]int{ofUnproved, ofProved, ofOthers} {
		if inputs == nil {
			continue
		}
		all = append(all, branch{append(slices.Clone(conditions), "NOT "+u.same(inputs)), written})
		conditions = append(conditions, u.same(inputs))
		written = slices.DeleteFunc(slices.Clone(written), func(c int) bool { return slices.Contains(inputs, c) })
	}
	return append(all, branch{conditions, written})
}

// untold reports whether the leader reports a generated column, and has not done so for these rows.
func (u assigning) untold(generated *targetColumn) bool {
	return generated.reported && !slices.ContainsFunc(u.set, func(c int) bool { return u.plan.cols[c].targetColumn == generated })
}

// feeds reports whether a column is an input of a generated column that passes test. A nil test accepts every generated column.
func (u assigning) feeds(column *targetColumn, test func(generated *targetColumn) bool) bool {
	for i := range u.plan.target.columns {
		if g := &u.plan.target.columns[i]; slices.Contains(g.inputs, column.number) && (test == nil || test(g)) {
			return true
		}
	}
	return false
}

// same returns the condition that some columns of row t have their new values already.
func (u assigning) same(columns []int) string {
	conditions := make([]string, len(columns))
	for i, c := range columns {
		conditions[i] = textOf(u.plan.stored(c)) + " OPERATOR(pg_catalog.=) " + textOf(u.value(c))
	}
	return "(" + strings.Join(conditions, " AND ") + ")"
}

func (u assigning) assignments(columns []int) string {
	if len(columns) == 0 {
		return u.nothing()
	}
	assignments := make([]string, len(columns))
	for i, c := range columns {
		assignments[i] = u.plan.cols[c].name + " = " + u.value(c)
	}
	return strings.Join(assignments, ", ")
}

// nothing returns an assignment that changes nothing. The row must be there all the same, and a subscriber is to see the update.
func (u assigning) nothing() string {
	harm := func(c *targetColumn) int {
		switch {
		case c.identityAlways && u.plan.ordinary.identity == nil:
			return 4 // the server refuses this assignment
		case c.generated:
			return 3
		case u.feeds(c, u.untold):
			return 2
		case u.feeds(c, nil):
			return 1
		}
		return 0
	}
	least := slices.MinFunc(u.plan.target.columns, func(a, b targetColumn) int { return harm(&a) - harm(&b) })
	name := pgx.Identifier{least.name}.Sanitize()
	if least.generated && !slices.Contains(u.plan.ordinary.generated, least.name) {
		return name + " = DEFAULT"
	}
	return name + " = t." + name
}

// All followers read the same entries, so a transaction that exhausts the memory of one follower exhausts the memory of
// all. A run copies its values twice before they are sent. So a row that would fill a run is sent by itself, and is
// then in memory only as it was read and as a message to the server. A confined statement has it once more, in its
// text.

// collectBytes is the size of a row whose copies are freed at once, so that the next row can use their memory.
const collectBytes = 16 << 20

// changeLargeRow applies a row of some size with a statement of its own.
func (a *applier) changeLargeRow(p *plan, c *entry.Change, size int) error {
	if err := a.sendRun(p.target); err != nil {
		return err
	}
	a.large = true
	err := a.changeRow(p, c)
	a.large = false
	clear(a.params[:cap(a.params)])
	clear(a.row[:cap(a.row)])
	if size >= collectBytes {
		runtime.GC()
	}
	return err
}

// room is no message, but enlarges the connection's buffer by its value in bytes. The driver would enlarge it for
// one parameter after the other, and copy a large value each time.
type room int

var _ pgproto3.FrontendMessage = room(0)

func (n room) Encode(dst []byte) ([]byte, error) { return slices.Grow(dst, int(n)), nil }
func (room) Decode([]byte) error                 { return nil }
func (room) Frontend()                           {}

// reserve enlarges the connection's buffer for a statement's parameters, before the statement is put into it.
func (pl *pipeline) reserve(params [][]byte) {
	const overhead = 8 // the bytes for a parameter's length and format
	size := 0
	for _, p := range params {
		size += len(p) + overhead
	}
	if pl.buffered += size; size >= flushBytes {
		pl.conn.Frontend().Send(room(size + flushBytes)) // the rest is for the statement's text
	}
}
