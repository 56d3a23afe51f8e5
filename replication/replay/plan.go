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
	misfits []misfit // columns of the table that the relation does not fit
	// byKey finds a row by the unique index on the key; nil if there is none.
	byKey *lookup
	// whole: without a key, rows are found by all their values, and any of several
	// equal rows will do.
	whole bool
	// free: the key is the only unique constraint of the table, or there is none and no key.
	// So updates of rows with different keys commute, and of two with the same key and
	// columns the later one replaces the earlier.
	free bool
	// mergeable: the key has at most one row, and statements for many rows can make all changes. See run.go.
	mergeable bool
	// constrained are the columns of rest that a unique index or an exclusion constraint may read, also through a generated column.
	constrained []int

	// See generated.go.
	told          bool // cols has generated columns
	stores        bool // their values are written, and not computed
	ordinary      ordinary
	awaitsReports bool                       // the relation lacks generated columns that the leader reports
	extended      map[string]*entry.Relation // the relation with some of these columns, by their names
	// untoldInputs are the columns of rest from which the server computes a column whose value the relation lacks.
	untoldInputs []int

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
	// inOrder: it must be planned without sorting, see lookup.
	inOrder bool
}

const (
	plansMax      = 4_000
	statementsMax = 2_000 // largest number prepared on the server when a batch begins
	othersMax     = 100   // the bound for one plan
)

type planCache struct {
	plans      map[*entry.Relation]*plan
	targets    map[[2]string]*target
	statements *int // prepared in the connection, also by the caches of other shards
	last       *plan
	unused     int    // while last is nil: the commands since a plan was used
	path       string // the session's search_path, while that is a table's own; otherwise ""
}

func newPlanCache(statements *int) *planCache {
	return &planCache{statements: statements, plans: make(map[*entry.Relation]*plan), targets: make(map[[2]string]*target)}
}

// full reports whether the cache must be emptied before it grows further.
func (c *planCache) full() bool { return len(c.plans) >= plansMax || *c.statements >= statementsMax }

// load creates the plan for a relation. The connection must be free for queries.
func (c *planCache) load(ctx context.Context, conn *pgx.Conn, rel *entry.Relation, o overrides) (*plan, error) {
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
		tablesOf(conn)[t.oid] = true
		c.targets[id] = t
	}
	p, err := newPlan(rel, t, o)
	if err != nil {
		return nil, err
	}
	c.plans[rel] = p
	return p, nil
}

func newPlan(rel *entry.Relation, t *target, o overrides) (*plan, error) {
	p := &plan{rel: rel, target: t, serials: serialsOf(rel, t), misfits: misfitsOf(rel, t), others: make(map[string]*statement)}
	for i := range rel.Columns {
		c := t.column(rel.Columns[i].Name)
		if c == nil {
			return nil, &ConflictError{Table: t.shown, Want: fmt.Sprintf("column %q to exist", rel.Columns[i].Name), Misfit: true}
		}
		if c.generated && (!c.reported || o.blind) {
			continue // computed here again
		}
		p.cols = append(p.cols, planColumn{source: i, name: pgx.Identifier{c.name}.Sanitize(), targetColumn: c})
	}
	p.override(o)
	index := p.identify()
	for i := range p.cols {
		if !slices.Contains(p.key, i) {
			p.rest = append(p.rest, i)
		}
	}
	for i := range t.tableIndexes {
		if x := &t.tableIndexes[i]; index != nil && x.oid == index.oid {
			if l := p.lookupBy(x, len(x.columns)); l != nil && len(l.key) == len(p.key) {
				p.byKey = l
			}
		}
	}
	p.free = index != nil && !p.hasGeneratedKey() || p.whole && len(t.indexes) == 0
	for i := range t.indexes {
		x := &t.indexes[i]
		if x.exclusion || x.partial || !sameColumns(x.columns, p.keyNames()) {
			p.free = false
		}
	}
	p.mergeable = p.byKey != nil && !t.partitioned && !t.casts && !p.hasGeneratedKey()
	if p.mergeable && !p.free {
		p.constrained = slices.DeleteFunc(slices.Clone(p.rest), func(k int) bool {
			c := p.cols[k].targetColumn
			return !t.constrains(c) && !assigning{plan: p}.feeds(c, t.constrains)
		})
	}
	p.findUntoldInputs()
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
		if !x.partial && x.unique && !x.deferred && sameColumns(x.columns, names) {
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
	// The schema keeps users' operators out, which can fit the types better.
	same := "t." + c.name + " OPERATOR(pg_catalog.=) " + value
	if c.exact {
		return same
	}
	if c.ordered { // the operator is cheaper, and an index can serve it
		return same + " AND " + p.equalText(i, value)
	}
	return p.equalText(i, value)
}

// equalText compares the text, because some types have no equality (json, point), and the equality of others is
// too wide to identify a row (numeric, citext). A cast could be the user's own, so the text comes from format. The
// text of NULL differs from all other texts.
func (p *plan) equalText(i int, value string) string {
	return textOf("t."+p.cols[p.key[i]].name) + " = " + textOf(value)
}

func textOf(value string) string { return "pg_catalog.format('%L', " + value + `) COLLATE "C"` }

// isNull returns the condition that column i of the key is NULL. IS NULL would also find
// a composite value whose fields are NULL.
func (p *plan) isNull(i int) string {
	return "t." + p.cols[p.key[i]].name + " IS NOT DISTINCT FROM NULL"
}

// sameKey returns the condition that row t has a key.
func (p *plan) sameKey(values keyValues) string {
	if p.byKey != nil {
		return p.byKey.equal(values)
	}
	conditions := make([]string, len(p.key))
	for i := range p.key {
		if conditions[i] = p.isNull(i); values(i) != "" {
			conditions[i] = p.equals(i, values(i))
		}
	}
	return strings.Join(conditions, " AND ")
}

// fromKey returns a subquery, from FROM on, for the row t that has a key.
func (p *plan) fromKey(values keyValues) string {
	switch {
	case p.byKey == nil:
		return p.target.from() + " WHERE " + p.sameKey(values) + " OFFSET 0"
	case p.target.partitioned: // the index may be unique only within a partition, and a second row must be noticed
		return p.byKey.from(values, "") + " OFFSET 0"
	}
	return p.byKey.from(values, "") + " LIMIT 1"
}

func (p *plan) keyInOrder() bool { return p.byKey != nil && p.byKey.inOrder }

// onOneRow returns the statement that ends with the condition for one row t. Its parameters, from 1 on, are the
// values of the key without the columns in nulls, which are NULL: an index serves only if the statement says where
// to look for NULL.
func (p *plan) onOneRow(before string, nulls []int) *statement {
	values := func(i int) string {
		nullsBefore, null := slices.BinarySearch(nulls, i)
		if null {
			return ""
		}
		return parameter(i-nullsBefore+1, p.cols[p.key[i]].typ)
	}
	var place string
	inOrder := p.keyInOrder()
	switch {
	case p.whole:
		place, inOrder = p.searchOne(values)
	case inOrder:
		place = "SELECT t.tableoid, t.ctid" + p.fromKey(values)
	default:
		return &statement{sql: before + " WHERE " + p.sameKey(values)}
	}
	return &statement{sql: before + " WHERE (t.tableoid, t.ctid) = (" + place + ")", inOrder: inOrder}
}

// onManyRows returns the statement that ends with the join of the rows t and the rows u, which have these
// columns as parameters.
func (p *plan) onManyRows(before string, which []int) *statement {
	if p.byKey != nil && p.byKey.joins() {
		return &statement{sql: before + p.unnest(which) + " WHERE " + p.byKey.disguised(p.unnestedKey)}
	}
	return &statement{inOrder: p.keyInOrder(), sql: before + p.unnest(which) + ", LATERAL (SELECT t.tableoid, t.ctid" + p.fromKey(p.unnestedKey) +
		") AS f WHERE t.tableoid = f.tableoid AND t.ctid = f.ctid"}
}

// unnest returns SQL that turns one array parameter per column into rows u.
func (p *plan) unnest(which []int) string {
	functions, names := make([]string, len(which)), make([]string, len(which))
	for i, c := range which {
		functions[i], names[i] = "pg_catalog.unnest("+parameter(i+1, p.elementType(c)+"[]")+")", "c"+strconv.Itoa(c)
	}
	return rowsFrom(functions, "u", names)
}

// elementType returns the type that the values of a column have in an array.
func (p *plan) elementType(c int) string {
	if p.cols[c].elementOfArray {
		return p.cols[c].typ
	}
	return "text"
}

func (p *plan) unnestedKey(i int) string { return p.unnested(p.key[i]) }

func (p *plan) unnested(c int) string { return p.unnestedFrom("u", c) }

func (p *plan) unnestedFrom(rows string, c int) string {
	s := rows + ".c" + strconv.Itoa(c)
	if !p.cols[c].elementOfArray {
		s += "::" + p.cols[c].typ
	}
	return s
}

// insertInto returns the beginning of an INSERT, and the values of the columns that it names.
func (p *plan) insertInto(value func(c int) string) (sql, values string) {
	written := slices.DeleteFunc(p.all(), p.computed)
	if sql = "INSERT INTO " + p.target.name + " AS t"; len(written) == 0 {
		return sql, ""
	}
	list := make([]string, len(written))
	for i, c := range written {
		list[i] = value(c)
	}
	return sql + " (" + p.columnList(written) + ") OVERRIDING SYSTEM VALUE", strings.Join(list, ", ")
}

func (p *plan) insertStatement() *statement {
	if p.insert == nil {
		value := func(c int) string { return parameter(c+1, p.cols[c].typ) }
		sql, values := p.insertInto(value)
		if values == "" {
			sql += " DEFAULT VALUES"
		} else {
			sql += " VALUES (" + values + ")"
		}
		p.insert = &statement{sql: sql + p.comparison(p.all(), value)}
	}
	return p.insert
}

func (p *plan) insertManyStatement() *statement {
	if p.insertMany == nil {
		sql, values := p.insertInto(p.unnested)
		sql += " SELECT " + values + " FROM " + p.unnest(p.all())
		if p.compares() { // RETURNING cannot name the rows u, but has their order
			same := "ARRAY (TABLE made) OPERATOR(pg_catalog.=) ARRAY (SELECT " + p.computedIn(p.all(), p.unnested) + " FROM " + p.unnest(p.all()) + ")"
			sql = "WITH made AS (" + sql + " RETURNING " + p.computedIn(p.all(), p.stored) + ") SELECT (SELECT " + insistOn(same) + ") FROM made"
		}
		p.insertMany = &statement{sql: sql}
	}
	return p.insertMany
}

// updateStatement returns an update of the columns in set; their values follow those of
// the key, of which the ones in nulls are NULL.
func (p *plan) updateStatement(set, nulls []int) *statement {
	value := func(c int) string { return parameter(len(p.key)-len(nulls)+slices.Index(set, c)+1, p.cols[c].typ) }
	return p.updating(set, value, func(assignments string) *statement {
		return p.onOneRow("UPDATE "+p.target.aliased()+" SET "+assignments, nulls)
	})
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

func (p *plan) updateManyStatement() *statement {
	if p.updateMany == nil {
		p.updateMany = p.updateManyOf(p.rest)
	}
	return p.updateMany
}

func (p *plan) updateSomeOfManyStatement(set []int) *statement {
	return p.other(fmt.Sprint("many", set), func() *statement { return p.updateManyOf(set) })
}

func (p *plan) updateManyOf(set []int) *statement {
	return p.updating(set, p.unnested, func(assignments string) *statement {
		return p.onManyRows("UPDATE "+p.target.aliased()+" SET "+assignments+" FROM ", slices.Concat(p.key, set))
	})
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
	return p.onOneRow("DELETE"+p.target.from(), nulls)
}

func (p *plan) deleteManyStatement() *statement {
	switch {
	case p.removeMany != nil:
	case p.keyInOrder() && !p.target.partitioned: // one scan of all places costs less than one for each
		p.removeMany = &statement{inOrder: true, sql: "DELETE" + p.target.from() + " WHERE t.ctid = ANY (ARRAY (SELECT f.ctid FROM " + p.unnest(p.key) +
			", LATERAL (SELECT t.ctid" + p.fromKey(p.unnestedKey) + ") AS f))"}
	default:
		p.removeMany = p.onManyRows("DELETE"+p.target.from()+" USING ", p.key)
	}
	return p.removeMany
}
