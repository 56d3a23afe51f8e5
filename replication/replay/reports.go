package replay

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"quorate/replication/entry"
)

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
	waitingBytesMax   = 8 << 20 // of the rows before the last ones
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
	relations map[uint32]*entry.Relation // of all changes that have awaited one, by their oid in the leader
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

// after returns some values followed by those of the named columns, and whether the report has all of these. It may be nil.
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

// find returns where the waiting change keeps its report that has left the row as a report describes it; nil if there
// is none. That is the last one of the row. Without a key, equal rows stand for each other, and each gets one report.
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
