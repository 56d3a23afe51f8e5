package replay

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"

	"quorate/replication/entry"
)

// plan is how the changes of a replicated relation are applied to its table here.
type plan struct {
	rel     *entry.Relation
	target  *target
	cols    []planColumn // the relation's columns that are written here, in its order
	key     []int        // indexes into cols: what identifies a row
	rest    []int        // indexes into cols: all others
	serials []planSerial
	// operators are those of the index on the key, in the order of key; "" where there is
	// none.
	operators []string
	// whole: without a key, rows are found by all their values, and any of several
	// equal rows will do.
	whole bool
	// free: the key is the only unique constraint of the table, or there is none and no key.
	// So updates of rows with different keys commute, and of two with the same key and
	// columns the later one replaces the earlier.
	free bool

	insert, insertMany, update, updateMany, remove, removeMany *statement
	copyIn                                                     string
	others                                                     map[string]*statement // at most othersMax
}

type planColumn struct {
	source int // index into the relation's columns
	name   string
	*targetColumn
}

// statement is prepared when it is first used.
type statement struct {
	sql  string
	name string // "" until it is prepared
	once bool   // it is not worth preparing
}

const (
	plansMax      = 4_000
	statementsMax = 2_000 // largest number prepared on the server when a batch begins
	othersMax     = 100   // of one plan
)

type planCache struct {
	plans      map[*entry.Relation]*plan
	targets    map[[2]string]*target
	statements *int // prepared in the connection, also by the caches of other shards
	last       *plan
	path       []string // schemas after pg_catalog while rows are written
	wide       bool     // they are on the session's search_path

	position, forcedPosition *statement
	notedPosition            *statement
	sharedPosition           *statement
	confine, confineLending  *statement
}

func newPlanCache(statements *int) *planCache {
	return &planCache{statements: statements, plans: make(map[*entry.Relation]*plan), targets: make(map[[2]string]*target),
		position: &statement{sql: positionSQL}, forcedPosition: &statement{sql: forcedPositionSQL}, sharedPosition: &statement{sql: sharedPositionSQL},
		notedPosition: &statement{sql: notedPositionSQL}, confine: confining("confine"), confineLending: confining("run_with_loans")}
}

// full reports whether the cache must be emptied before it grows further.
func (c *planCache) full() bool { return len(c.plans) >= plansMax || *c.statements >= statementsMax }

// load creates the plan for a relation. The connection must be free for queries.
func (c *planCache) load(ctx context.Context, conn *pgx.Conn, rel *entry.Relation) (*plan, error) {
	id := [2]string{rel.Schema, rel.Name}
	t := c.targets[id]
	if t == nil {
		var err error
		if t, err = loadTarget(ctx, conn, rel.Schema, rel.Name); err != nil {
			return nil, err
		}
		if t == nil {
			return nil, &ConflictError{Table: rel.Schema + "." + rel.Name, Want: wantTable}
		}
		c.widen(t)
		tablesOf(conn)[t.oid] = true
		c.targets[id] = t
	}
	p, err := newPlan(rel, t)
	if err != nil {
		return nil, err
	}
	c.plans[rel] = p
	return p, nil
}

func newPlan(rel *entry.Relation, t *target) (*plan, error) {
	p := &plan{rel: rel, target: t, serials: serialsOf(rel, t), others: make(map[string]*statement)}
	for i := range rel.Columns {
		c := t.column(rel.Columns[i].Name)
		if c == nil {
			return nil, &ConflictError{Table: t.shown, Want: fmt.Sprintf("column %q to exist", rel.Columns[i].Name)}
		}
		if c.generated {
			continue // computed here again
		}
		p.cols = append(p.cols, planColumn{source: i, name: pgx.Identifier{c.name}.Sanitize(), targetColumn: c})
	}
	index := p.identify()
	for i := range p.cols {
		if !slices.Contains(p.key, i) {
			p.rest = append(p.rest, i)
		}
	}
	for _, k := range p.key {
		operator := ""
		if index != nil {
			operator = index.operators[slices.Index(index.columns, p.cols[k].targetColumn.name)]
		}
		p.operators = append(p.operators, operator)
	}
	p.free = index != nil && !p.restHasIdentityAlways() ||
		p.whole && len(t.indexes) == 0 && !slices.ContainsFunc(p.cols, func(c planColumn) bool { return c.identityAlways })
	for i := range t.indexes {
		x := &t.indexes[i]
		if x.exclusion || x.partial || !sameColumns(x.columns, p.keyNames()) {
			p.free = false
		}
	}
	p.copyIn = "COPY " + t.name + " (" + p.columnList(p.all()) + ") FROM STDIN"
	return p, nil
}

// identify chooses the columns that identify rows, and returns the unique index on
// them, if there is one.
func (p *plan) identify() *targetIndex {
	var names []string
	switch p.rel.Identity {
	case 'f':
		for i := range p.target.indexes {
			x := &p.target.indexes[i]
			if x.primary && !x.deferred && p.holds(x.columns) {
				names = x.columns
			}
		}
		if names == nil {
			p.whole = true
			p.key = p.all()
			return nil
		}
	default:
		for i := range p.rel.Columns {
			if p.rel.Columns[i].Key {
				names = append(names, p.rel.Columns[i].Name)
			}
		}
	}
	for i := range p.cols {
		if slices.Contains(names, p.cols[i].targetColumn.name) {
			p.key = append(p.key, i)
		}
	}
	for i := range p.target.indexes {
		x := &p.target.indexes[i]
		if !x.partial && !x.exclusion && !x.deferred && sameColumns(x.columns, names) {
			return x
		}
	}
	return nil
}

func (p *plan) holds(names []string) bool {
	for _, n := range names {
		if !slices.ContainsFunc(p.cols, func(c planColumn) bool { return c.targetColumn.name == n }) {
			return false
		}
	}
	return true
}

func (p *plan) keyNames() []string {
	names := make([]string, len(p.key))
	for i, k := range p.key {
		names[i] = p.cols[k].targetColumn.name
	}
	return names
}

func (p *plan) restHasIdentityAlways() bool {
	return slices.ContainsFunc(p.rest, func(i int) bool { return p.cols[i].identityAlways })
}

func sameColumns(a, b []string) bool {
	if len(a) != len(b) {
		return false
	}
	for _, n := range a {
		if !slices.Contains(b, n) {
			return false
		}
	}
	return true
}

func (p *plan) all() []int {
	all := make([]int, len(p.cols))
	for i := range all {
		all[i] = i
	}
	return all
}

func (p *plan) columnList(which []int) string {
	names := make([]string, len(which))
	for i, c := range which {
		names[i] = p.cols[c].name
	}
	return strings.Join(names, ", ")
}

// equals returns the condition that column i of the key has a value other than NULL.
func (p *plan) equals(i int, value string) string {
	c := &p.cols[p.key[i]]
	if p.operators[i] != "" {
		return "t." + c.name + " " + p.operators[i] + " " + value
	}
	// The schema keeps users' operators out, which can fit the types better.
	same := "t." + c.name + " OPERATOR(pg_catalog.=) " + value
	if c.exact {
		return same
	}
	if c.ordered { // an index can serve
		return same + " AND " + p.equalText(i, value)
	}
	return p.equalText(i, value)
}

// equalText compares the text, because some types have no equality (json, point), and
// that of others is too wide to identify a row (numeric, citext). A cast could be the
// user's own, so the text comes from format. That of NULL differs from all others.
func (p *plan) equalText(i int, value string) string {
	return textOf("t."+p.cols[p.key[i]].name) + " = " + textOf(value)
}

func textOf(value string) string { return "pg_catalog.format('%L', " + value + `) COLLATE "C"` }

// isNull returns the condition that column i of the key is NULL. IS NULL would also find
// a composite value whose fields are NULL.
func (p *plan) isNull(i int) string {
	return "t." + p.cols[p.key[i]].name + " IS NOT DISTINCT FROM NULL"
}

// where returns the condition that finds one row. Its parameters, from 1 on, are the
// values of the key without those in nulls, which are NULL: an index serves only if the
// statement says where to look for NULL.
func (p *plan) where(nulls []int) string {
	conditions := make([]string, len(p.key))
	n := 0
	for i, k := range p.key {
		if at := i - n; at < len(nulls) && nulls[at] == i {
			conditions[i] = p.isNull(i)
			continue
		}
		n++
		conditions[i] = p.equals(i, parameter(n, p.cols[k].typ))
	}
	all := strings.Join(conditions, " AND ")
	if all == "" {
		all = "true"
	}
	if !p.whole {
		return all
	}
	return "(t.tableoid, t.ctid) = (SELECT t.tableoid, t.ctid FROM " + p.target.only() + p.target.name + " AS t WHERE " + all + " LIMIT 1)"
}

// unnest returns SQL that turns one array parameter per column into rows u.
func (p *plan) unnest(which []int) string {
	arrays, names := p.arrays(1, which)
	return "ROWS FROM (" + strings.Join(arrays, ", ") + ") AS u(" + strings.Join(names, ", ") + ")"
}

// arrays returns functions that turn arrays, the parameters from first on, into columns,
// and the names of these.
func (p *plan) arrays(first int, which []int) (functions, names []string) {
	for i, c := range which {
		typ := "text"
		if p.cols[c].elementOfArray {
			typ = p.cols[c].typ
		}
		functions = append(functions, "pg_catalog.unnest("+parameter(first+i, typ+"[]")+")")
		names = append(names, "c"+strconv.Itoa(c))
	}
	return functions, names
}

func (p *plan) unnested(c int) string { return p.unnestedFrom("u", c) }

func (p *plan) unnestedFrom(rows string, c int) string {
	s := rows + ".c" + strconv.Itoa(c)
	if !p.cols[c].elementOfArray {
		s += "::" + p.cols[c].typ
	}
	return s
}

func (p *plan) insertStatement() *statement {
	if p.insert == nil {
		values := make([]string, len(p.cols))
		for i := range p.cols {
			values[i] = parameter(i+1, p.cols[i].typ)
		}
		sql := "INSERT INTO " + p.target.name + " DEFAULT VALUES"
		if len(p.cols) > 0 {
			sql = "INSERT INTO " + p.target.name + " (" + p.columnList(p.all()) + ") OVERRIDING SYSTEM VALUE VALUES (" + strings.Join(values, ", ") + ")"
		}
		p.insert = &statement{sql: sql}
	}
	return p.insert
}

func (p *plan) insertManyStatement() *statement {
	if p.insertMany == nil {
		values := make([]string, len(p.cols))
		for i := range p.cols {
			values[i] = p.unnested(i)
		}
		p.insertMany = &statement{sql: "INSERT INTO " + p.target.name + " (" + p.columnList(p.all()) + ") OVERRIDING SYSTEM VALUE SELECT " +
			strings.Join(values, ", ") + " FROM " + p.unnest(p.all())}
	}
	return p.insertMany
}

// updateStatement returns an update of the columns in set; their values follow those of
// the key, of which the ones in nulls are NULL.
func (p *plan) updateStatement(set, nulls []int) *statement {
	if len(set) == 0 {
		// Nothing to write, but the row must be there.
		return &statement{sql: "SELECT FROM " + p.target.only() + p.target.name + " AS t WHERE " + p.where(nulls) + " FOR UPDATE"}
	}
	identityAlways := slices.ContainsFunc(set, func(i int) bool { return p.cols[i].identityAlways })
	if identityAlways {
		return &statement{sql: p.replaceSQL(set, nulls)}
	}
	assignments := make([]string, len(set))
	for i, c := range set {
		assignments[i] = p.cols[c].name + " = " + parameter(len(p.key)-len(nulls)+i+1, p.cols[c].typ)
	}
	return &statement{sql: "UPDATE " + p.target.only() + p.target.name + " AS t SET " + strings.Join(assignments, ", ") + " WHERE " + p.where(nulls)}
}

// replaceSQL returns the update of a column GENERATED ALWAYS AS IDENTITY. UPDATE can
// only set such a column to its default, so the row is deleted and inserted again.
func (p *plan) replaceSQL(set, nulls []int) string {
	var names, values []string
	for i := range p.target.columns {
		c := &p.target.columns[i]
		if c.generated {
			continue
		}
		name := pgx.Identifier{c.name}.Sanitize()
		value := "d." + name
		for n, s := range set {
			if p.cols[s].targetColumn == c {
				value = parameter(len(p.key)-len(nulls)+n+1, c.typ)
			}
		}
		names, values = append(names, name), append(values, value)
	}
	return "WITH d AS (DELETE FROM " + p.target.only() + p.target.name + " AS t WHERE " + p.where(nulls) + " RETURNING t.*) INSERT INTO " + p.target.name +
		" (" + strings.Join(names, ", ") + ") OVERRIDING SYSTEM VALUE SELECT " + strings.Join(values, ", ") + " FROM d"
}

// updateAllStatement returns the statement for updates that do not change the key and
// include all other columns.
func (p *plan) updateAllStatement() *statement {
	if p.update == nil {
		p.update = p.updateStatement(p.rest, nil)
	}
	return p.update
}

// updateSomeStatement returns the statement for all other updates.
func (p *plan) updateSomeStatement(set, nulls []int) *statement {
	return p.other(fmt.Sprint(set, nulls), func() *statement { return p.updateStatement(set, nulls) })
}

// other returns a statement of which the plan can need many forms. Only the first ones
// stay prepared.
func (p *plan) other(id string, build func() *statement) *statement {
	st := p.others[id]
	if st == nil {
		st = build()
		if st.once = len(p.others) >= othersMax; !st.once {
			p.others[id] = st
		}
	}
	return st
}

func (p *plan) whereMany() string {
	conditions := make([]string, len(p.key))
	for i, k := range p.key {
		conditions[i] = p.equals(i, p.unnested(k))
	}
	return strings.Join(conditions, " AND ")
}

func (p *plan) updateManyStatement() *statement {
	if p.updateMany == nil {
		assignments := make([]string, len(p.rest))
		for i, c := range p.rest {
			assignments[i] = p.cols[c].name + " = " + p.unnested(c)
		}
		p.updateMany = &statement{sql: "UPDATE " + p.target.only() + p.target.name + " AS t SET " + strings.Join(assignments, ", ") +
			" FROM " + p.unnest(append(slices.Clone(p.key), p.rest...)) + " WHERE " + p.whereMany()}
	}
	return p.updateMany
}

func (p *plan) deleteStatement() *statement { return p.deleteSomeStatement(nil) }

// deleteSomeStatement returns the delete of a row in whose key the values in nulls are
// NULL.
func (p *plan) deleteSomeStatement(nulls []int) *statement {
	if len(nulls) > 0 {
		return p.other(fmt.Sprint(nulls), func() *statement { return p.deleteOf(nulls) })
	}
	if p.remove == nil {
		p.remove = p.deleteOf(nil)
	}
	return p.remove
}

func (p *plan) deleteOf(nulls []int) *statement {
	return &statement{sql: "DELETE FROM " + p.target.only() + p.target.name + " AS t WHERE " + p.where(nulls)}
}

func (p *plan) deleteManyStatement() *statement {
	if p.removeMany == nil {
		p.removeMany = &statement{sql: "DELETE FROM " + p.target.only() + p.target.name + " AS t USING " + p.unnest(p.key) + " WHERE " + p.whereMany()}
	}
	return p.removeMany
}
