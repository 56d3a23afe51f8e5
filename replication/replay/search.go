package replay

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"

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
	// boundedMax bounds the columns whose least and greatest values a statement computes.
	boundedMax = 2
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
	var columns strings.Builder
	columns.WriteString("t.tableoid, t.ctid")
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
		columns.WriteString(", t." + p.cols[k].name)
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
			turns[i] = "(SELECT " + columns.String() + l.from(values, "") + " LIMIT turn.most)"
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
	formats []int16 // of params
}

func newSearch(r *run) *search {
	return &search{run: r, lookups: r.plan.lookups(func(i int) bool { return r.nulls(i) > 0 })}
}

// add adds a parameter in text format, and returns its SQL.
func (s *search) add(value []byte, typ string) string {
	s.params, s.formats = append(s.params, value), append(s.formats, pgx.TextFormatCode)
	return parameter(len(s.params), typ)
}

// unnest adds an array as a parameter, and returns the function that makes a column of it. The
// subquery hides the array's length from the planner, which hashes only what it takes for small.
func (s *search) unnest(array []byte, typ string) string {
	return "pg_catalog.unnest((SELECT " + s.add(array, typ+"[]") + "))"
}

// columns adds rows with values of some of the plan's columns as parameters. It returns the functions
// that make columns of them, and the names of these.
func (s *search) columns(vals []entry.Value, which []int) (functions, names []string) {
	for i, c := range which {
		functions = append(functions, s.column(vals, len(which), i, s.plan.elementType(c)))
		names = append(names, "c"+strconv.Itoa(c))
	}
	return functions, names
}

// column is unnest for column i of some rows.
func (s *search) column(vals []entry.Value, width, i int, typ string) string {
	if s.op == entry.Delete && s.plan.target.owner == 0 { // a confined statement contains its values as text
		if array := binaryArray(typ, vals, width, i); array != nil {
			function := s.unnest(array, typ)
			s.formats[len(s.formats)-1] = pgx.BinaryFormatCode
			return function
		}
	}
	return s.unnest(appendArray(nil, vals, width, i), typ)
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
	with, names := s.withRun(s.whole.counts, starts)
	columns := strings.Join(names, ", ")
	inU := s.sortable(s.plan.unnested)
	rows := s.candidates("t.tableoid, t.ctid, NULL, NULL")
	return with + ", found AS MATERIALIZED (" +
		"SELECT pg_catalog.array_agg(x.o ORDER BY x.s + x.r) AS o, pg_catalog.array_agg(x.i ORDER BY x.s + x.r) AS i FROM (" +
		"SELECT o, i, pg_catalog.row_number() OVER w AS r, pg_catalog.max(n) OVER w AS n, pg_catalog.max(s) OVER w AS s FROM (" +
		"SELECT NULL::oid AS o, NULL::tid AS i, u.n, u.s, " + strings.Join(inU, ", ") + " FROM u UNION ALL " + rows +
		") AS x(o, i, n, s, " + columns + ") WINDOW w AS (PARTITION BY " + columns + " ORDER BY i NULLS FIRST)" +
		") AS x WHERE x.i IS NOT NULL AND x.r <= x.n + 1)"
}

// deleteEachOnce returns the statement for a run that deletes one row with each of its values, as most do. The filter
// is exact, so only the table's own duplicates have to be told apart. That takes a third of the time of withFound.
func (s *search) deleteEachOnce() string {
	within := s.chooseSpan()
	with, names := s.withRun(nil, nil)
	columns := strings.Join(names, ", ")
	places := "ARRAY (SELECT DISTINCT ON (" + columns + ") i FROM (" + s.candidates("t.ctid") + " OFFSET 0) AS x(i, " + columns + "))"
	if within != nil {
		places = "coalesce(" + s.wholeSpan(within) + ", " + places + ")"
	}
	return with + " DELETE" + s.plan.target.from() + " WHERE t.ctid = ANY (" + places + ")"
}

// deletesEachOnce reports whether deleteEachOnce fits the run.
func (s *search) deletesEachOnce() bool {
	return s.op == entry.Delete && s.rows == len(s.whole.counts) && !s.plan.target.partitioned && len(s.plan.key) <= hashedMax
}

// withRun returns a WITH that has the run (u), with its counts (n) and starts (s) unless these are nil, and what
// candidates needs. names are the columns of u that have values. Their arrays are the first parameters.
func (s *search) withRun(counts, starts []int) (with string, names []string) {
	functions, names := s.columns(s.vals, s.plan.key)
	columns := strings.Join(names, ", ")
	if counts != nil {
		functions = append(functions, s.unnest(appendInts(nil, counts), "int8"), s.unnest(appendInts(nil, starts), "int8"))
		columns += ", n, s"
	}
	// In FROM, each function would store its result first.
	with = "WITH u(" + columns + ") AS MATERIALIZED (SELECT " + strings.Join(functions, ", ") + ")"
	if len(s.lookups) > 0 {
		with += ", indexed AS MATERIALIZED (" + s.indexed() + ")"
	}
	return with, names
}

// candidates returns a query for the rows t that pass the filter. It has some columns, and then the sortable values.
func (s *search) candidates(columns string) string {
	p := s.plan
	rows := "SELECT " + columns + ", " + strings.Join(s.sortable(func(k int) string { return "t." + p.cols[k].name }), ", ") + p.target.from() + " WHERE "
	scan := rows + opaque(append(s.bounds(), s.filter()...))
	if len(s.lookups) == 0 {
		return scan
	}
	return rows + opaque(s.filter()) + " AND t.ctid = ANY ((TABLE indexed)::tid[]) UNION ALL " + scan + " AND NOT EXISTS (TABLE indexed)"
}

// sortable returns a form of each value of the key that sorts fast, and that is equal only for the same value.
func (s *search) sortable(value func(column int) string) []string {
	forms := make([]string, len(s.plan.key))
	for i, k := range s.plan.key {
		switch forms[i] = value(k); {
		case !s.exact(i):
			forms[i] = textOf(forms[i])
		case s.plan.cols[k].collatable:
			forms[i] += ` COLLATE "C"`
		}
	}
	return forms
}

// exact reports whether only the same value equals one that the run has in column i of the key. Among
// floating-point numbers, only zero has two forms.
func (s *search) exact(i int) bool {
	c := &s.plan.cols[s.plan.key[i]]
	if c.typ != "double precision" && c.typ != "real" {
		return c.exact
	}
	for width := s.width(); i < len(s.vals); i += width {
		if text := string(s.vals[i].Data); text == "0" || text == "-0" {
			return false
		}
	}
	return true
}

// boundedTypes are the types that bounds looks for, the most promising first.
var boundedTypes = []string{"timestamp with time zone", "timestamp without time zone", "date", "bigint", "integer"}

// bounds returns the conditions that some columns of t lie between the least and the greatest value in u. They cost much
// less than the filter, and leave few rows to it if the run has neighbours, such as the oldest rows.
func (s *search) bounds() (conditions []string) {
	p := s.plan
	for _, typ := range boundedTypes {
		for i, k := range p.key {
			if c := &p.cols[k]; c.typ == typ && len(conditions) < boundedMax && s.nulls(i) == 0 {
				conditions = append(conditions, s.between(k))
			}
		}
	}
	return conditions
}

func (s *search) between(column int) string {
	inU := s.plan.unnested(column)
	return s.plan.cols[column].between("(SELECT pg_catalog.min("+inU+") FROM u)", "(SELECT pg_catalog.max("+inU+") FROM u)")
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
	least, shift := s.add(strconv.AppendInt(nil, int64(4*s.rows+64), 10), "int8"), 30
	if len(s.lookups) == 1 {
		shift = 0
	}
	limits := fmt.Sprintf("SELECT most >> shift FROM greatest(%[1]s, pg_catalog.pg_relation_size('%[2]d'::oid) / 1024) AS most, "+
		"pg_catalog.generate_series(%[3]d, 0, -3) AS shift WHERE most >> shift >= %[1]s OFFSET 0", least, s.plan.target.oid, shift)
	complete := func(limits string, turns []string) string {
		return "SELECT x.places FROM (" + limits + ") AS turn(most), LATERAL (" + strings.Join(turns, " UNION ALL ") + " OFFSET 0) AS x(places)" +
			" WHERE pg_catalog.cardinality(x.places) < turn.most"
	}
	sql := complete(limits, turns)
	if ranges := s.ranges(); len(ranges) > 0 {
		sql = complete("SELECT "+least+" / 3 OFFSET 0", ranges) + " UNION ALL " + sql
	}
	return sql + " LIMIT 1"
}

// ranges returns turns that read an index once, from the least to the greatest value that the run has in its first
// column. If the run has neighbours, that is much faster than to ask for each value. Otherwise their low limit ends them.
func (s *search) ranges() (turns []string) {
	for _, l := range s.rangeLookups() {
		turns = append(turns, "SELECT ARRAY (SELECT t.ctid"+l.fromRange(s.between(s.plan.key[l.key[0]]))+" LIMIT turn.most)")
	}
	return turns
}

// rangeLookups returns the lookups by one column in which the run has a least and a greatest value.
func (s *search) rangeLookups() (lookups []*lookup) {
	for _, l := range s.lookups {
		l = s.plan.lookupBy(l.index, 1)
		if slices.Contains(boundedTypes, s.plan.cols[s.plan.key[l.key[0]]].typ) && s.nulls(l.key[0]) == 0 && l.columns[0].hasUsualOrder() {
			lookups = append(lookups, l)
		}
	}
	return lookups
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
		switch {
		case len(which) == 0:
		case len(byNulls[nulls]) == len(which)*len(s.whole.counts): // no two rows of the run have the same
			from = "u AS d, LATERAL " + from
		default:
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

// filter returns conditions that spare the sort the rows t which are not in u. They read large values
// only where the small ones are in u.
func (s *search) filter() (conditions []string) {
	p := s.plan
	var small, all [][2]string // pairs of a value of t and one of u
	for i, k := range p.key[:min(len(p.key), hashedMax)] {
		c := &p.cols[k]
		pair := [2]string{"t." + c.name, p.unnested(k)}
		switch n := s.nulls(i); {
		case n == len(s.whole.counts):
			conditions = append(conditions, p.isNull(i))
			continue
		case n > 0 || !s.exact(i):
			pair = [2]string{textOf(pair[0]), textOf(pair[1])}
		case !c.large:
			small = append(small, pair)
		}
		all = append(all, pair)
	}
	if len(small) > 0 && len(small) < len(all) {
		conditions = append(conditions, inRun(small))
	}
	if len(all) > 0 {
		conditions = append(conditions, inRun(all))
	}
	return conditions
}

// inRun returns the condition that u has a row with these values. Within opaque it does not become a join,
// so it is a lookup in a hash table of u.
func inRun(pairs [][2]string) string {
	inTable, inU := make([]string, len(pairs)), make([]string, len(pairs))
	for i, pair := range pairs {
		inTable[i], inU[i] = pair[0], pair[1]
	}
	return "(" + strings.Join(inTable, ", ") + ") OPERATOR(pg_catalog.=) ANY (SELECT " + strings.Join(inU, ", ") + " FROM u)"
}
