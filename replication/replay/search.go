package replay

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"quorate/replication/entry"
)

// Any index of a table without a key may find a row at once, or after half of the table. So its
// indexes take turns. Each may read a number of rows, which grows by a factor of eight until one
// of them has come to the end. That costs a bounded multiple of what the best index needs.

const (
	// turnsOfOneRow are these numbers for one row. NULL is no limit.
	turnsOfOneRow = "'{8,64,512,4096,32768,262144,2097152,NULL}'::pg_catalog.int8[]"
	// patternsMax bounds the combinations of NULLs for which a statement asks one index.
	patternsMax = 8
	// hashedMax bounds the columns of a filter, so that the planner expects it to fit the least work_mem.
	hashedMax = 256
)

// lookups returns the ways to find rows by all their values. hasNull reports whether column i of
// the key is NULL in one of them.
func (p *plan) lookups(hasNull func(i int) bool) (all []*lookup) {
	for i := range p.target.tableIndexes {
		x := &p.target.tableIndexes[i]
		switch l := p.lookupBy(x, len(x.columns)); {
		case l == nil:
		case (x.skipsNulls || !l.hasOrder()) && slices.ContainsFunc(l.key, hasNull):
		case x.unique && len(l.key) == len(x.columns) && !slices.ContainsFunc(l.key, hasNull):
			return []*lookup{l}
		default:
			all = append(all, l)
		}
	}
	return all
}

func anyInOrder(lookups []*lookup) bool {
	return slices.ContainsFunc(lookups, func(l *lookup) bool { return l.inOrder })
}

// searchOne returns a query for the place of one row that has all these values, and whether it must not be sorted.
func (p *plan) searchOne(values keyValues) (sql string, inOrder bool) {
	var cheap, costly []string
	columns := "t.tableoid, t.ctid"
	for i, k := range p.key {
		switch c := &p.cols[k]; {
		case values(i) == "":
			cheap = append(cheap, p.isNull(i))
		case c.exact && !c.large:
			cheap = append(cheap, p.equals(i, values(i)))
		case c.exact:
			costly = slices.Insert(costly, 0, p.equals(i, values(i)))
		default:
			costly = append(costly, p.equals(i, values(i)))
		}
		columns += ", t." + p.cols[k].name
	}
	same := opaque(append(cheap, costly...))
	lookups := p.lookups(func(i int) bool { return values(i) == "" })
	switch len(lookups) {
	case 0:
		sql = p.target.from() + " WHERE " + same
	case 1:
		sql = lookups[0].from(values, " AND "+same)
	default:
		turns := make([]string, len(lookups))
		for i, l := range lookups {
			turns[i] = "(SELECT " + columns + l.from(values, "") + " LIMIT turn.most)"
		}
		sql = " FROM pg_catalog.unnest(" + turnsOfOneRow + ") AS turn(most), LATERAL (" + strings.Join(turns, " UNION ALL ") + " OFFSET 0) AS t WHERE " + same
	}
	return "SELECT t.tableoid, t.ctid" + sql + " LIMIT 1", anyInOrder(lookups)
}

// search builds the statement for a run of rows that are found by all their values.
type search struct {
	*run
	lookups []*lookup
	params  [][]byte
}

func newSearch(r *run) *search {
	return &search{run: r, lookups: r.plan.lookups(func(i int) bool { return r.nulls(i) > 0 })}
}

// unnest adds an array as a parameter, and returns the function that makes a column of it. The
// subquery hides the array's length from the planner, which hashes only what it takes for small.
func (s *search) unnest(array []byte, typ string) string {
	s.params = append(s.params, array)
	return "pg_catalog.unnest((SELECT " + parameter(len(s.params), typ+"[]") + "))"
}

// columns adds rows with values of some of the plan's columns as parameters. It returns the functions
// that make columns of them, and the names of these.
func (s *search) columns(vals []entry.Value, which []int) (functions, names []string) {
	for i, c := range which {
		functions = append(functions, s.unnest(appendArray(nil, vals, len(which), i), s.plan.elementType(c)))
		names = append(names, "c"+strconv.Itoa(c))
	}
	return functions, names
}

func rowsFrom(functions []string, alias string, names []string) string {
	return "ROWS FROM (" + strings.Join(functions, ", ") + ") AS " + alias + "(" + strings.Join(names, ", ") + ")"
}

// withFound returns the WITH of a statement that changes the rows in found. That has two arrays: the
// tables (o) and the places (i) of the rows that have the values of a row in the run (u). Of equal ones
// it has as many as change (n), from their start (s) on. If a row is missing the arrays are too short,
// so that the statement changes too few rows.
//
// The rows of the table and of u are brought together by sorting, because a join has many plans.
func (s *search) withFound(starts []int) string {
	p := s.plan
	functions, names := s.columns(s.vals, p.key)
	columns := strings.Join(names, ", ")
	functions = append(functions, s.unnest(appendInts(nil, s.whole.counts), "int8"), s.unnest(appendInts(nil, starts), "int8"))
	with := "WITH u AS MATERIALIZED (SELECT * FROM " + rowsFrom(functions, "u", append(names, "n", "s")) + "), "

	var inU, inTable []string
	for _, k := range p.key {
		inU, inTable = append(inU, p.cols[k].sortable(p.unnested(k))), append(inTable, p.cols[k].sortable("t."+p.cols[k].name))
	}
	rows := "SELECT t.tableoid, t.ctid, NULL, NULL, " + strings.Join(inTable, ", ") + p.target.from() + " WHERE " + s.filter()
	if len(s.lookups) > 0 {
		with += "indexed AS MATERIALIZED (" + s.indexed() + "), "
		rows += " AND t.ctid = ANY ((TABLE indexed)::tid[]) UNION ALL " + rows + " AND NOT EXISTS (TABLE indexed)"
	}
	return with + "found AS MATERIALIZED (" +
		"SELECT pg_catalog.array_agg(x.o ORDER BY x.s + x.r) AS o, pg_catalog.array_agg(x.i ORDER BY x.s + x.r) AS i FROM (" +
		"SELECT o, i, pg_catalog.row_number() OVER w AS r, pg_catalog.max(n) OVER w AS n, pg_catalog.max(s) OVER w AS s FROM (" +
		"SELECT NULL::oid AS o, NULL::tid AS i, u.n, u.s, " + strings.Join(inU, ", ") + " FROM u UNION ALL " + rows +
		") AS x(o, i, n, s, " + columns + ") WINDOW w AS (PARTITION BY " + columns + " ORDER BY i NULLS FIRST)" +
		") AS x WHERE x.i IS NOT NULL AND x.r <= x.n + 1)"
}

// sortable returns a form of the column's value that sorts fast, and that is equal only for the same value.
func (c *targetColumn) sortable(value string) string {
	switch {
	case !c.exact:
		return textOf(value)
	case c.collatable:
		return value + ` COLLATE "C"`
	}
	return value
}

// found returns the end of the statement, from its FROM or USING on. The rows f come with their new values
// of the columns in set.
func (s *search) found(made []entry.Value, set []int) string {
	functions, names := s.columns(made, set)
	functions = append(functions, "pg_catalog.unnest((SELECT o FROM found))", "pg_catalog.unnest((SELECT i FROM found))")
	return rowsFrom(functions, "f", append(names, "o", "i")) + " WHERE t.tableoid = f.o AND t.ctid = f.i"
}

// indexed returns a query for an array of places, among which are those of all rows in the run. It has no
// result if each index finds more than a row for each KiB of the table, which is then read faster as a whole.
func (s *search) indexed() string {
	turns := make([]string, len(s.lookups))
	for i, l := range s.lookups {
		turns[i] = "SELECT ARRAY (" + s.places(l) + " LIMIT turn.most)"
	}
	s.params = append(s.params, strconv.AppendInt(nil, int64(4*s.rows+64), 10))
	least, shift := parameter(len(s.params), "int8"), 30
	if len(s.lookups) == 1 {
		shift = 0
	}
	limits := fmt.Sprintf("SELECT most >> shift FROM greatest(%[1]s, pg_catalog.pg_relation_size('%[2]d'::oid) / 1024) AS most, "+
		"pg_catalog.generate_series(%[3]d, 0, -3) AS shift WHERE most >> shift >= %[1]s OFFSET 0", least, s.plan.target.oid, shift)
	return "SELECT x.places FROM (" + limits + ") AS turn(most), LATERAL (" + strings.Join(turns, " UNION ALL ") + " OFFSET 0) AS x(places)" +
		" WHERE pg_catalog.cardinality(x.places) < turn.most LIMIT 1"
}

// places returns a query for the places of the rows that a lookup finds. It asks once for each different value.
func (s *search) places(l *lookup) string {
	byNulls := s.different(l)
	for len(byNulls) > patternsMax {
		l = s.plan.lookupBy(l.index, len(l.key)-1)
		byNulls = s.different(l)
	}
	var queries []string
	for _, nulls := range slices.Sorted(maps.Keys(byNulls)) {
		var which []int
		values := make(map[int]string)
		for n, i := range l.key {
			if k := s.plan.key[i]; nulls&(1<<n) == 0 {
				which, values[i] = append(which, k), s.plan.unnestedFrom("d", k)
			}
		}
		from := "(SELECT t.ctid" + l.from(func(i int) string { return values[i] }, "") + " OFFSET 0) AS t"
		if len(which) > 0 {
			functions, names := s.columns(byNulls[nulls], which)
			from = rowsFrom(functions, "d", names) + ", LATERAL " + from
		}
		queries = append(queries, "SELECT t.ctid FROM "+from)
	}
	return strings.Join(queries, " UNION ALL ")
}

// different returns the different values that the run has in a lookup's columns. They are grouped by
// the set of the columns that are NULL, which they leave out.
func (s *search) different(l *lookup) map[uint64][]entry.Value {
	byNulls, seen := make(map[uint64][]entry.Value), make(map[string]bool)
	var id []byte
	values := make([]entry.Value, len(l.key))
	for row := range slices.Chunk(s.vals, s.width()) {
		var nulls uint64
		for n, i := range l.key {
			if values[n] = row[i]; row[i].Kind == entry.Null {
				nulls |= 1 << n
			}
		}
		if id = appendKey(id[:0], values); !seen[string(id)] {
			seen[string(id)] = true
			byNulls[nulls] = append(byNulls[nulls], slices.DeleteFunc(values, func(v entry.Value) bool { return v.Kind == entry.Null })...)
		}
	}
	return byNulls
}

// filter returns a condition that spares the sort the rows t which are not in u. It reads large values
// only where the small ones are in u.
func (s *search) filter() string {
	p := s.plan
	var nulls []string
	var small, all [][2]string // pairs of a value of t and one of u
	for i, k := range p.key[:min(len(p.key), hashedMax)] {
		c := &p.cols[k]
		pair := [2]string{"t." + c.name, p.unnested(k)}
		switch n := s.nulls(i); {
		case n == len(s.whole.counts):
			nulls = append(nulls, p.isNull(i))
			continue
		case n > 0 || !c.exact:
			pair = [2]string{textOf(pair[0]), textOf(pair[1])}
		case !c.large:
			small = append(small, pair)
		}
		all = append(all, pair)
	}
	filter := opaque(nulls)
	if len(small) > 0 && len(small) < len(all) {
		filter += " AND " + inRun(small)
	}
	if len(all) > 0 {
		filter += " AND " + inRun(all)
	}
	return filter
}

// inRun returns the condition that u has a row with these values. OR keeps it from becoming a join, so
// that it is a lookup in a hash table of u.
func inRun(pairs [][2]string) string {
	inTable, inU := make([]string, len(pairs)), make([]string, len(pairs))
	for i, pair := range pairs {
		inTable[i], inU[i] = pair[0], pair[1]
	}
	return "((" + strings.Join(inTable, ", ") + ") OPERATOR(pg_catalog.=) ANY (SELECT " + strings.Join(inU, ", ") + " FROM u) OR false)"
}
