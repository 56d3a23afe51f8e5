package replay

import (
	"context"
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
	generated bool // the reported ones
	identity  bool // those that are GENERATED ALWAYS AS IDENTITY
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
	rows, err := query(ctx, conn, `SELECT g.number, g.reported, g.proved, ARRAY (SELECT m[1]::int2 FROM pg_attrdef d, regexp_matches(d.adbin::text, ':varattno (\d+)', 'g') m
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

// override takes note of the reported columns that the plan has, and of those that are to be ordinary ones.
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

// changesUntoldInput reports whether an update gives such an input another value than an earlier update of its row, whose
// values held returns. The two must not become one. They may take the input back to its former value, so that the
// server would compute nothing here. But the row's stored value need not have been the result of its expression.
func (p *plan) changesUntoldInput(held func(column int) *entry.Value, row []entry.Value) bool {
	return slices.ContainsFunc(p.untoldInputs, func(k int) bool {
		v := &row[p.cols[k].source]
		return v.Kind != entry.Unchanged && !equal(v, held(k))
	})
}

// computed reports whether the server computes column c of the plan, whose value the statement then compares.
func (p *plan) computed(c int) bool { return p.cols[c].generated && !p.stores }

// compares reports whether the statements of the plan compare any.
func (p *plan) compares() bool { return p.told && !p.stores }

// insistOn returns an expression that raises an error unless a condition holds.
func insistOn(condition string) string {
	return "pg_catalog.int4div(1, (" + condition + ")::pg_catalog.int4)"
}

// computedIn returns the texts of those of some columns that the server computes, as one value.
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

// comparison returns the RETURNING clause that compares those of some columns which the server has computed; "": there is none.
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
			if err := pl.query(fmt.Sprintf(changeColumnSQL, change.flag, change.from, change.to), [][]byte{[]byte(table), []byte(column)}, expectation{anyRows: true}); err != nil {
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
