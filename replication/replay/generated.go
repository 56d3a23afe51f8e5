package replay

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/entry"
)

// PostgreSQL computes a stored generated column whenever a row is written, also here, and accepts no value for it. But
// to_tsvector may give another result in this region, and so may any function of the application. So the leader
// reports what it has stored, unless every region is sure to compute the same for that row: see quorate.due_reports.
//
// Usually the two agree. Replay therefore lets the server compute, and has the same statement compare. Only if that
// fails is the batch repeated, with the columns made ordinary ones within its transaction, and given the leader's values.
// A column GENERATED ALWAYS AS IDENTITY is treated alike: an update is expected to leave it as it is.

// overrides says which columns of a table replay makes ordinary ones.
type overrides struct {
	generated bool // the generated columns that the leader reports
	identity  bool // the columns that are GENERATED ALWAYS AS IDENTITY
	// blind: rows without a key are found and written without their generated values, which differ here already.
	blind bool
}

// loadGenerated finds out which generated columns the leader reports, and from which columns each is computed.
func (t *target) loadGenerated(ctx context.Context, conn *pgx.Conn) error {
	var installed bool
	if err := queryRow(ctx, conn, "SELECT to_regprocedure('quorate.unproved_columns(oid)') IS NOT NULL").Scan(&installed); err != nil {
		return fmt.Errorf("look for Quorate's functions: %w", err)
	}
	columns := "SELECT attnum, true, false FROM pg_attribute WHERE attrelid = $1 AND attgenerated = 's'"
	if installed {
		columns = "SELECT r.*, r.number <> ALL (u) FROM quorate.replayed_columns($1) r, quorate.unproved_columns($1) u"
	}
	rows, err := query(ctx, conn, `SELECT g.number, g.reported, g.proved,
		ARRAY (SELECT m[1]::int2 FROM pg_attrdef d, regexp_matches(d.adbin::text, ':varattno (\d+)', 'g') m
		WHERE d.adrelid = $1 AND d.adnum = g.number) FROM (`+columns+`) g (number, reported, proved)`, t.oid)
	if err == nil {
		var number int16
		var reported, proved bool
		var inputs []int16
		_, err = pgx.ForEachRow(rows, []any{&number, &reported, &proved, &inputs}, func() error {
			if at := slices.IndexFunc(t.columns, func(c targetColumn) bool { return c.number == number }); at >= 0 {
				t.columns[at].reported, t.columns[at].proved, t.columns[at].inputs = reported, proved, slices.Clone(inputs)
			}
			return nil
		})
	}
	if err != nil {
		return fmt.Errorf("read the generated columns of table %s: %w", t.shown, err)
	}
	return nil
}

// reportedNames returns the generated columns whose values the leader reports.
func (t *target) reportedNames() (names []string) {
	for i := range t.columns {
		if t.columns[i].reported {
			names = append(names, t.columns[i].name)
		}
	}
	return names
}

func (t *target) hasGenerated() bool {
	return slices.ContainsFunc(t.columns, func(c targetColumn) bool { return c.generated })
}

func (t *target) hasIdentityAlways() bool {
	return slices.ContainsFunc(t.columns, func(c targetColumn) bool { return c.identityAlways })
}

// hasGeneratedKey reports whether rows are found by a generated column, among others.
func (p *plan) hasGeneratedKey() bool {
	return slices.ContainsFunc(p.key, func(k int) bool { return p.cols[k].generated })
}

// override takes note of the reported columns that the plan has, and of the columns that are to be made ordinary.
func (p *plan) override(o overrides) {
	for _, c := range p.cols {
		p.told = p.told || c.generated
		if c.generated && o.generated {
			p.stores, p.ordinary.generated = true, append(p.ordinary.generated, c.targetColumn.name)
		}
		if c.identityAlways && o.identity {
			p.ordinary.identity = append(p.ordinary.identity, c.targetColumn.name)
		}
	}
	p.awaitsReports = !p.told && !o.blind && p.target.reportedNames() != nil
}

// findUntoldInputs fills in untoldInputs.
func (p *plan) findUntoldInputs() {
	all := assigning{plan: p, set: p.all()}
	p.untoldInputs = slices.DeleteFunc(slices.Clone(p.rest), func(k int) bool { return !all.feeds(p.cols[k].targetColumn, all.untold) })
}

// changesUntoldInput reports whether an update gives one of untoldInputs another value than an earlier update of its row,
// whose values held returns. The two updates must not be merged. They may take the input back to its former value, so
// that the server would compute nothing here. But the row's stored value need not have been the result of its expression.
func (p *plan) changesUntoldInput(held func(column int) *entry.Value, row []entry.Value) bool {
	return slices.ContainsFunc(p.untoldInputs, func(k int) bool {
		v := &row[p.cols[k].source]
		return v.Kind != entry.Unchanged && !equal(v, held(k))
	})
}

// computed reports whether the server computes column c of the plan, whose value the statement then compares.
func (p *plan) computed(c int) bool { return p.cols[c].generated && !p.stores }

// compares reports whether the statements of the plan compare any generated column.
func (p *plan) compares() bool { return p.told && !p.stores }

// insistOn returns an expression that raises an error unless a condition holds.
func insistOn(condition string) string {
	return "pg_catalog.int4div(1, (" + condition + ")::pg_catalog.int4)"
}

// computedIn returns SQL for one text with the values of the given columns, as far as the server computes them. It returns "" if the server computes none.
func (p *plan) computedIn(which []int, value func(c int) string) string {
	var values []string
	for _, c := range which {
		if p.computed(c) {
			values = append(values, value(c))
		}
	}
	if values == nil {
		return ""
	}
	return textOf("ROW(" + strings.Join(values, ", ") + ")")
}

// stored is column c of the row t.
func (p *plan) stored(c int) string { return "t." + p.cols[c].name }

// comparison returns the RETURNING clause that compares the server's computed values with the leader's, for the given columns. It
// returns "" if the server computes none of them.
func (p *plan) comparison(which []int, value func(c int) string) string {
	here := p.computedIn(which, p.stored)
	if here == "" {
		return ""
	}
	return " RETURNING " + insistOn(here+" OPERATOR(pg_catalog.=) "+p.computedIn(which, value))
}

// ordinary is what a transaction has changed in the catalogs for one table.
type ordinary struct{ generated, identity []string }

// makeOrdinary has the columns of a plan's table be what its statements take them for.
func (pl *pipeline) makeOrdinary(p *plan) error {
	was := pl.ordinary[p.target.name]
	if len(p.ordinary.generated)+len(p.ordinary.identity)+len(was.generated)+len(was.identity) == 0 {
		return nil
	}
	if pl.ordinary == nil {
		pl.ordinary = make(map[string]ordinary)
	}
	pl.ordinary[p.target.name] = p.ordinary
	return pl.changeColumns(p.target.name, was, p.ordinary)
}

// restoreColumns undoes all that makeOrdinary has done.
func (pl *pipeline) restoreColumns() error {
	for _, table := range slices.Sorted(maps.Keys(pl.ordinary)) {
		if err := pl.changeColumns(table, pl.ordinary[table], ordinary{}); err != nil {
			return err
		}
	}
	clear(pl.ordinary)
	return nil
}

func (pl *pipeline) changeColumns(table string, was, is ordinary) error {
	for _, change := range []struct {
		flag, from, to  string
		columns, except []string
	}{
		{"attgenerated", "", "s", was.generated, is.generated}, {"attgenerated", "s", "", is.generated, was.generated},
		{"attidentity", "d", "a", was.identity, is.identity}, {"attidentity", "a", "d", is.identity, was.identity},
	} {
		for _, column := range change.columns {
			if slices.Contains(change.except, column) {
				continue
			}
			if err := pl.query(fmt.Sprintf(changeColumnSQL, change.flag, change.from, change.to), [][]byte{[]byte(table), []byte(column)},
				expectation{anyRows: true}); err != nil {
				return err
			}
		}
	}
	return nil
}

// changeColumnSQL changes a flag of column $2 in table $1 and in its partitions. It may run under any search_path.
const changeColumnSQL = `UPDATE pg_catalog.pg_attribute SET %[1]s = '%[3]s'
	WHERE attname OPERATOR(pg_catalog.=) $2::pg_catalog.name AND %[1]s OPERATOR(pg_catalog.=) '%[2]s' AND attrelid OPERATOR(pg_catalog.=) ANY (ARRAY (
		SELECT relid::pg_catalog.oid FROM pg_catalog.pg_partition_tree($1::pg_catalog.regclass) UNION SELECT $1::pg_catalog.regclass::pg_catalog.oid))`

// overridesOf returns the overrides of a table. A repair is not repeated with fallbacks, so it has them from the start.
func (a *applier) overridesOf(table string) overrides {
	if a.touched != nil {
		return overrides{generated: true, identity: true}
	}
	f := &a.s.fallbacks
	_, generated := f.stores[table]
	_, identity := f.numbers[table]
	return overrides{generated: generated, identity: identity, blind: f.blind[table]}
}

// canStore reports whether a failed batch may succeed if a table's generated columns are not computed. The server may
// have found another value, but the expression or a constraint on the column may have failed as well.
func (f *fallbackState) canStore(r refusal) bool {
	return r.conflict != nil && r.conflict.plan != nil && r.conflict.plan.compares() && r.conflict.Err != nil && !isCode(r.conflict.Err, generatedAlways)
}

func (f *fallbackState) enableStore(r refusal) { f.stores = until(f.stores, r.conflict.Table) }

// generatedAlways is the SQLSTATE with which the server refuses a value for a column.
const generatedAlways = "428C9"

// canNumber reports whether an update may have failed because it changes an identity column.
func (f *fallbackState) canNumber(r refusal) bool {
	c := r.conflict
	return c != nil && c.plan != nil && c.plan.target.hasIdentityAlways() && c.plan.ordinary.identity == nil &&
		strings.HasPrefix(c.Want, "to update") && (c.Err == nil || isCode(c.Err, generatedAlways))
}

func (f *fallbackState) enableNumber(r refusal) { f.numbers = until(f.numbers, r.conflict.Table) }

// canGoBlind reports whether a row may not have been found because an earlier version has computed its generated values.
func (f *fallbackState) canGoBlind(r refusal) bool {
	c := r.conflict
	return c != nil && c.plan != nil && c.plan.hasGeneratedKey() && c.Err == nil
}

func (f *fallbackState) enableBlind(r refusal) {
	if f.blind == nil {
		f.blind = make(map[string]bool)
	}
	f.blind[r.conflict.Table] = true
}

// until adds a table that keeps a fallback for liftedFor.
func until(tables map[string]time.Time, table string) map[string]time.Time {
	if tables == nil {
		tables = make(map[string]time.Time)
	}
	tables[table] = time.Now().Add(liftedFor)
	return tables
}

// endOverrides ends the overrides that have had their time, and notes whether plans may still have them.
func (f *fallbackState) endOverrides() {
	before := len(f.stores) + len(f.numbers) + len(f.blind)
	expired := func(_ string, end time.Time) bool { return time.Now().After(end) }
	maps.DeleteFunc(f.stores, expired)
	maps.DeleteFunc(f.numbers, expired)
	f.blind = nil
	f.plansOutdated = f.plansOutdated || len(f.stores)+len(f.numbers) < before
}

// Before PostgreSQL 18, a row in the log lacks its generated columns. The leader reports them in a message that follows
// the row, and names the row's table and key. Rows of such tables wait here for their report, and go on as
// PostgreSQL 18 would have sent them. A row that gets no report goes on as it is, and the server computes its values.
//
// A report is never joined to a row by their order, because one that is missing would then shift all others.

const (
	// COPY writes up to 1 000 rows before it reports the first. And a report may come one row late, if that row is of
	// another subtransaction. So the last rows always wait, and inserts wait longer.
	waitingRowsMin    = 2
	waitingInsertsMax = 1_000 + waitingRowsMin
	waitingBytesMax   = 8 << 20 // bounds the rows before the last waitingRowsMin
)

// report is the content of a message with entry.GeneratedPrefix: a line of JSON, and the values as one record.
type report struct {
	Relation  uint32   `json:"relation"`   // its oid in the leader
	Old       bool     `json:"old"`        // the values are those before an update or a delete, of a table without a key
	NoInserts bool     `json:"no_inserts"` // the table reports no inserted rows
	Key       []string `json:"key"`
	Generated []string `json:"generated"`

	key, generated []entry.Value
}

func decodeReport(content []byte) (*report, error) {
	line, record, _ := bytes.Cut(content, []byte{'\n'})
	var r report
	if err := json.Unmarshal(line, &r); err != nil {
		return nil, fmt.Errorf("decode a report of generated values: %w", err)
	}
	values := make([]entry.Value, len(r.Key)+len(r.Generated))
	for i := range values {
		if len(record) == 0 || record[0] != "(,"[min(i, 1)] {
			return nil, fmt.Errorf("decode a report of generated values: %w", errRecord)
		}
		data, rest, null, err := recordValue(nil, record[1:])
		if err != nil {
			return nil, fmt.Errorf("decode a report of generated values: %w", err)
		}
		if values[i], record = (entry.Value{Kind: entry.Text, Data: data}), rest; null {
			values[i].Kind = entry.Null
		}
	}
	r.key, r.generated = values[:len(r.Key)], values[len(r.Key):]
	return &r, nil
}

// waitingRow is a change whose report may still come.
type waitingRow struct {
	entry.Change
	bytes    int
	awaits   bool
	new, old *report
}

// waitingRows are the last changes of a transaction, from the first one that awaits a report.
type waitingRows struct {
	rows      []waitingRow
	bytes     int
	relations map[uint32]*entry.Relation // the relations of all changes that have awaited a report, by their oid in the leader
}

// accept applies a change, or has it wait.
func (a *applier) accept(c *entry.Change) error {
	if c.Op == entry.Message && c.Prefix == entry.GeneratedPrefix {
		return a.report(c.Content)
	}
	var p *plan
	if c.Relation != nil && !a.waits(c.Relation) {
		var err error
		if p, err = a.plan(c.Relation); err != nil && !isMissing(err) {
			return err
		}
	}
	if p == nil || !p.awaitsReports && len(a.waiting.rows) == 0 {
		if err := a.release(); err != nil {
			return err
		}
		return a.change(c)
	}
	a.waiting.add(c, p.awaitsReports, a.volatile)
	for a.waiting.due() {
		if err := a.releaseFirst(); err != nil {
			return err
		}
	}
	return nil
}

// add keeps a change, whose slices the reader uses again. If the body is volatile, so is the memory of the values.
func (w *waitingRows) add(c *entry.Change, awaits, volatile bool) {
	row := waitingRow{Change: *c, awaits: awaits}
	row.New, row.Old = slices.Clone(c.New), slices.Clone(c.Old)
	for _, values := range [][]entry.Value{row.New, row.Old} {
		for i := range values {
			if row.bytes += len(values[i].Data); volatile {
				values[i].Data = bytes.Clone(values[i].Data)
			}
		}
	}
	if awaits {
		if w.relations == nil {
			w.relations = make(map[uint32]*entry.Relation)
		}
		w.relations[c.Relation.ID] = c.Relation
	}
	w.rows, w.bytes = append(w.rows, row), w.bytes+row.bytes
}

// due reports whether the first row has waited long enough.
func (w *waitingRows) due() bool {
	if len(w.rows) == 0 {
		return false
	}
	switch first := &w.rows[0]; {
	case !first.awaits:
		return true
	case len(w.rows) <= waitingRowsMin:
		return false
	case first.Op == entry.Insert && first.new == nil:
		return len(w.rows) > waitingInsertsMax || w.bytes > waitingBytesMax
	}
	return true
}

// release applies all rows that wait.
func (a *applier) release() error {
	for len(a.waiting.rows) > 0 {
		if err := a.releaseFirst(); err != nil {
			return err
		}
	}
	return nil
}

func (a *applier) releaseFirst() error {
	w := &a.waiting
	row := w.rows[0]
	w.rows[0] = waitingRow{}
	w.rows, w.bytes = w.rows[1:], w.bytes-row.bytes
	if row.new == nil && row.old == nil {
		return a.change(&row.Change)
	}
	whole, err := a.withReports(&row)
	if err != nil {
		return err
	}
	return a.change(whole)
}

// withReports returns a change with its generated columns, unless a report is missing that it needs.
func (a *applier) withReports(row *waitingRow) (*entry.Change, error) {
	base, err := a.plan(row.Relation)
	if err != nil {
		return nil, err
	}
	// The server computes a column that the reports leave out, if one of its inputs has changed.
	told := cmp.Or(row.new, row.old).Generated
	names := slices.DeleteFunc(base.target.reportedNames(), func(name string) bool { return !slices.Contains(told, name) })
	p, err := a.plan(base.withGenerated(names))
	if err != nil {
		return nil, err
	}
	c := row.Change
	c.Relation = p.rel
	complete := true
	if c.Op != entry.Delete {
		c.New, complete = row.new.after(c.New, names)
	}
	if c.OldKind != 0 {
		var hasOld bool
		c.Old, hasOld = row.old.after(c.Old, names)
		complete = complete && (hasOld || !p.hasGeneratedKey())
	}
	if !complete {
		return &row.Change, nil
	}
	return &c, nil
}

// after returns values followed by the values of the named columns, and whether the report has all of these columns. The report may be nil.
func (r *report) after(values []entry.Value, names []string) (all []entry.Value, complete bool) {
	complete = true
	for _, name := range names {
		value := entry.Value{Kind: entry.Unchanged}
		if r != nil && slices.Contains(r.Generated, name) {
			value = r.generated[slices.Index(r.Generated, name)]
		}
		values, complete = append(values, value), complete && value.Kind != entry.Unchanged
	}
	return values, complete
}

// withGenerated returns the plan's relation with some reported columns at its end, if it lacks them.
func (p *plan) withGenerated(names []string) *entry.Relation {
	if !p.awaitsReports || len(names) == 0 {
		return p.rel
	}
	id := strings.Join(names, "\x00")
	if p.extended[id] == nil {
		rel := *p.rel
		rel.Columns = slices.Clone(rel.Columns)
		for _, name := range names {
			rel.Columns = append(rel.Columns, entry.Column{Name: name, TypeOID: p.target.column(name).typeOID, Key: rel.Identity == 'f'})
		}
		if p.extended == nil {
			p.extended = make(map[string]*entry.Relation)
		}
		p.extended[id] = &rel
	}
	return p.extended[id]
}

// report gives a report to the last change of its row.
func (a *applier) report(content []byte) error {
	r, err := decodeReport(content)
	if err != nil {
		return err
	}
	rel := a.waiting.relations[r.Relation]
	if rel == nil {
		return nil // the transaction has not changed such a table here
	}
	places := make([]int, len(r.Key))
	for i, name := range r.Key {
		if places[i] = slices.IndexFunc(rel.Columns, func(c entry.Column) bool { return c.Name == name }); places[i] < 0 {
			return nil
		}
	}
	p, err := a.plan(rel)
	if isMissing(err) {
		return nil
	} else if err != nil {
		return err
	}
	keyless := p.whole || len(p.key) == 0
	if slot := a.waiting.find(r, rel, places, keyless); slot != nil {
		if earlier := *slot; earlier != nil { // The proved columns have a report of their own.
			r.Generated, r.generated = slices.Concat(r.Generated, earlier.Generated), slices.Concat(r.generated, earlier.generated)
		}
		*slot = r
		return nil
	}
	if r.Old || keyless {
		return nil
	}
	// The row has been applied. An update of nothing but the generated columns compares them, and corrects them.
	values := slices.Repeat([]entry.Value{{Kind: entry.Unchanged}}, len(rel.Columns))
	for i, at := range places {
		values[at] = r.key[i]
	}
	if slices.ContainsFunc(p.key, func(k int) bool { return values[p.cols[k].source].Kind == entry.Unchanged }) {
		return nil
	}
	a.waiting.rows = append(a.waiting.rows, waitingRow{Op: entry.Update, Relation: rel, New: values, awaits: true, new: r})
	if len(a.waiting.rows) > 2*waitingInsertsMax {
		return a.releaseFirst()
	}
	return nil
}

// find returns the field for the report in the waiting change that has left a row as r describes it, or nil if there
// is no such change. It takes the row's last change. Without a key, equal rows stand for each other, and each gets
// one report.
func (w *waitingRows) find(r *report, rel *entry.Relation, places []int, keyless bool) (slot **report) {
	for i := len(w.rows) - 1; i >= 0; i-- {
		row := &w.rows[i]
		values, own := row.New, &row.new
		if r.Old {
			values, own = row.Old, &row.old
		}
		if row.Relation != rel || !r.mayConcern(&row.Change) || !r.describes(places, values, row.Old) {
			continue
		}
		if !keyless {
			return own
		}
		if *own == nil {
			slot = own
		}
	}
	return slot
}

// mayConcern reports whether a change is of a kind that the report can be about.
func (r *report) mayConcern(c *entry.Change) bool {
	if r.Old {
		return c.OldKind == 'O'
	}
	return c.Op == entry.Update || c.Op == entry.Insert && !r.NoInserts
}

// describes reports whether a row has the report's key. before has the values that an update has left out.
func (r *report) describes(places []int, values, before []entry.Value) bool {
	for i, at := range places {
		v := &values[at]
		if v.Kind == entry.Unchanged && at < len(before) {
			v = &before[at]
		}
		if !equal(v, &r.key[i]) {
			return false
		}
	}
	return true
}
