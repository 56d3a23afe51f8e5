package patrol

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"quorate/replication/verify"
)

const (
	// schemaApart is the least time between two comparisons of a schema that has no known change. They find the
	// changes that were not captured. schemaRest, times the work, keeps those of a large schema rarer.
	schemaApart = 40 * time.Second
	schemaRest  = 300
	// rolesFor is how long a region may fail to apply a role. It tries again every 30 s.
	rolesFor = 40 * time.Second
)

// attendance is what the other regions with a database have answered at the beginning of a turn.
type attendance struct {
	roles  map[string]string // of each region that has answered: the role that it cannot apply, or nothing
	absent map[string]error
	builds []string // that these regions and this one run; sorted, each once
}

func (a attendance) present() []string { return slices.Sorted(maps.Keys(a.roles)) }

// hears reports whether all regions have answered without which a finding cannot be withdrawn.
func (a attendance) hears(f *Finding) bool {
	return !slices.ContainsFunc(append([]string{f.Same[0]}, f.Differing...), func(region string) bool { return a.absent[region] != nil })
}

// budgets outlast a leadership.
type budgets struct{ rows, schema, findings budget }

func newBudgets() *budgets {
	return &budgets{budget{share: rowsShare}, budget{share: schemaShare}, budget{share: findingsShare}}
}

// walker does the work of one leadership, a turn at a time.
type walker struct {
	judge
	every   time.Duration
	budgets *budgets
	state   State

	schemaSeen uint64    // the count of changes before the last comparison of the schema that had a result
	schemaDue  time.Time // without a change
	rolesSince map[string]time.Time
	reviewed   int // counts the reviews of findings, which take turns

	tables     []verify.Table // sorted; nil: they must be listed
	tablesSeen uint64         // the count of schema changes before they were listed
	tablesOf   []string       // the databases then
	rowsMax    int            // for the next range of the pass's table
	judged     string         // the subject of the pass's last finding: a table is locked once in a pass
	failures   int            // turns in which the pass has not got past its place
	waited     int            // turns in which it has waited for a region
}

// turn does what is due and the budgets allow.
func (w *walker) turn(ctx context.Context, a attendance) {
	if w.state.Off = w.every == 0; w.state.Off {
		w.state.Pass, w.state.Gaps, w.state.Findings, w.state.Computed, w.state.Began = nil, nil, nil, nil, time.Time{}
		return
	}
	w.watchRoles(a)
	if len(a.roles) == 0 {
		if len(a.absent) == 0 { // no other region is left to differ from
			w.state.Pass, w.state.Gaps, w.state.Findings, w.state.Computed = nil, nil, nil, nil
		}
		return
	}
	// A time in the future is that of another region's wrong clock.
	// An upgrade begins the pass again, because the release before may have left a difference in what is compared already.
	if since := time.Since(w.state.Began); w.state.Pass == nil && (since >= w.every || since < 0) || !slices.Equal(a.builds, w.state.Builds) {
		w.state.Began, w.state.Builds = time.Now().UTC(), a.builds
		if w.state.Pass != nil {
			w.state.Computed = withTables(w.state.Computed, w.state.Pass.Only)
		}
		w.state.Pass, w.tables, w.judged = &Pass{Began: w.state.Began}, nil, ""
	}
	w.beginComputed()
	if (w.all.SchemaChanges() != w.schemaSeen || !time.Now().Before(w.schemaDue)) && w.budgets.schema.allows(time.Now()) {
		_ = w.compareSchema(ctx, a, &w.budgets.schema) // the next turn tries again, and a pass names what keeps failing
	}
	w.review(ctx, a)
	// Steps also wait, for replay and between rounds, and must not keep the next change of the schema waiting.
	for began := time.Now(); ctx.Err() == nil && w.state.Pass != nil && time.Since(began) < turnsApart; {
		paid := w.state.Pass.Only == nil // the owner of a computed table has asked for the work
		if paid && !w.budgets.rows.allows(time.Now()) {
			return
		}
		more := w.step(ctx, a)
		if spent := w.all.Spent(); paid {
			w.budgets.rows.spend(spent)
		}
		if !more {
			return
		}
	}
}

// watchRoles makes a finding of a role that a region keeps failing to apply.
func (w *walker) watchRoles(a attendance) {
	for _, f := range slices.Clone(w.state.Findings) {
		if region := f.Differing[0]; f.Role != "" && a.absent[region] == nil && a.roles[region] == "" {
			w.state.withdraw(f.subject())
		}
	}
	since := map[string]time.Time{}
	same := append([]string{w.self}, slices.DeleteFunc(a.present(), func(region string) bool { return a.roles[region] != "" })...)
	for _, region := range a.present() {
		if a.roles[region] == "" {
			continue
		}
		if since[region] = w.rolesSince[region]; since[region].IsZero() {
			since[region] = time.Now()
		}
		if time.Since(since[region]) >= rolesFor {
			w.state.record(Finding{Role: a.roles[region], Same: same, Differing: []string{region}})
		}
	}
	w.rolesSince = since
}

// compareSchema compares the definitions in all databases. It returns why one of them has no result.
func (w *walker) compareSchema(ctx context.Context, a attendance, paying *budget) error {
	changes, names := w.all.SchemaChanges(), w.databaseNames()
	for _, f := range slices.Clone(w.state.Findings) {
		if !slices.Contains(names, f.Database) { // it was dropped or renamed
			w.state.withdraw(f.subject())
		}
	}
	var failed, gap error
	differs := false
	for _, further := range names {
		subject := schemaSubject + in(further)
		known := w.state.finding(subject)
		found, err := w.schema(ctx, further, a.present(), known)
		if err != nil && further != "" {
			err = fmt.Errorf("database %s: %w", further, err)
		}
		if err != nil && !errors.Is(err, errOtherMajor) {
			failed = cmp.Or(failed, err)
			continue
		}
		if gap = cmp.Or(gap, err); found != nil {
			differs = true
			w.state.record(*found)
		} else if known != nil && a.hears(known) {
			w.state.withdraw(subject)
		}
	}
	spent := w.all.Spent()
	paying.spend(spent)
	if failed != nil {
		return failed
	}
	w.schemaSeen, w.schemaDue = changes, time.Now().Add(max(min(schemaApart, w.every), schemaRest*spent))
	if differs {
		w.schemaDue = time.Time{} // so that the alarm ends soon after seeding
	}
	if gap == nil && len(a.absent) == 0 && w.state.Pass != nil {
		w.state.Pass.Schema = true
	}
	return gap
}

// databaseNames returns the empty name of the first database, and those of the further ones.
func (w *walker) databaseNames() []string { return append([]string{""}, w.all.Further()...) }

// review reads the ranges of findings again, so that an alarm ends soon after a repair. It goes on to the next
// finding for as long as they end.
func (w *walker) review(ctx context.Context, a attendance) {
	for ctx.Err() == nil && w.budgets.findings.allows(time.Now()) {
		open := slices.DeleteFunc(slices.Clone(w.state.Findings), func(f Finding) bool { return f.Table == nil || !a.hears(&f) })
		if len(open) == 0 {
			return
		}
		w.reviewed++
		known := open[w.reviewed%len(open)]
		found, err := w.reviewOne(ctx, a, &known)
		w.budgets.findings.spend(w.all.Spent())
		if found != nil {
			w.state.record(*found)
		}
		if found != nil || err != nil {
			return
		}
		w.state.withdraw(known.subject())
	}
}

func (w *walker) reviewOne(ctx context.Context, a attendance, known *Finding) (*Finding, error) {
	if err := w.listTables(ctx); err != nil {
		return nil, err
	}
	at := slices.IndexFunc(w.tables, func(t verify.Table) bool { return t.Database == known.Table.Database && t.Equal(known.Table) })
	if at < 0 {
		return nil, nil // it was dropped, renamed or given another key
	}
	p := verify.Part{Table: &w.tables[at], After: known.After, Through: known.Through}
	if len(p.Table.Key) == 0 {
		var err error
		if p, err = w.all.Next(ctx, *p.Table, nil, 0); err != nil { // for the number of rows
			return nil, err
		}
	}
	found, err := w.rows(ctx, p, a.present(), known)
	if errors.Is(err, errBusy) && known.Unproven != "" {
		return nil, nil
	}
	return found, err
}

// listTables brings the list of tables up to date.
func (w *walker) listTables(ctx context.Context) error {
	changes, names := w.all.SchemaChanges(), w.databaseNames()
	if w.tables != nil && changes == w.tablesSeen && slices.Equal(names, w.tablesOf) {
		return nil
	}
	all := []verify.Table{}
	for _, further := range names {
		tables, err := w.all.Tables(ctx, further)
		if err != nil {
			return err
		}
		for _, t := range tables {
			t.Database = further
			all = append(all, t)
		}
	}
	w.tables, w.tablesSeen, w.tablesOf = all, changes, names
	slices.SortFunc(w.tables, byName)
	return nil
}

func byName(a, b verify.Table) int {
	return cmp.Or(strings.Compare(a.Database, b.Database), strings.Compare(a.Schema, b.Schema), strings.Compare(a.Name, b.Name))
}
