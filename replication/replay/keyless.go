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
	// turnsOfOneRow are the limits of the turns in a search for one row. NULL is no limit.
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
	formats []int16 // the formats of params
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

// columns adds rows with values of some of the plan's columns as parameters. It returns the functions that make
// columns of them, and the names of these columns.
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

// withFound returns the WITH of a statement that changes the rows in found. found has two arrays: the tables (o)
// and the places (i) of the rows that have the values of a row in the run (u). Of equal rows it has as many as
// change (n), from their start (s) on. If a row is missing the arrays are too short, so that the statement changes
// too few rows.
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

// indexed returns a query for an array of places, which includes the places of all rows in the run. It has no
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
		case len(byNulls[nulls]) == len(which)*len(s.whole.counts): // no two rows of the run have the same values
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

// Rows that are found by all their values are changed in runs because without a suitable
// index the server reads the whole table for each statement. Equal rows can stand for each
// other, so a run has each different row once, and how many of them change.
type wholeRun struct {
	counts []int // how many rows have the values of each row in vals

	// Updates also have what the rows become.
	of   []int         // the row in vals that each of them was
	made []entry.Value // all their values
}

func (w *wholeRun) reset() {
	clear(w.made)
	w.counts, w.of, w.made = w.counts[:0], w.of[:0], w.made[:0]
}

// take adds to a run the change of one more row that has these values, and returns its place among the run's
// different rows.
func (a *applier) take(r *run, row []entry.Value) int {
	a.key = appendKey(a.key[:0], row)
	at, ok := r.index[string(a.key)]
	if !ok {
		at = len(r.whole.counts)
		r.index[string(a.key)] = at
		r.whole.counts = append(r.whole.counts, 0)
		r.vals = append(r.vals, row...)
	}
	r.whole.counts[at]++
	r.rows++
	return at
}

// sendWhole sends a run of changes of rows that are found by all their values.
func (a *applier) sendWhole(r *run) error {
	p, w := r.plan, &r.whole
	want := expectation{rows: int64(r.rows), slot: r.slot, plan: p, want: "to delete"}
	if r.op == entry.Update {
		want.want = "to update"
	}
	s := newSearch(r)
	if r.rows == 1 || r.rows <= wholeFewMax && len(s.lookups) > 0 {
		want.rows = 1
		return a.sendSingly(r, want)
	}
	send := func(sql string) error {
		st := p.other(sql, func() *statement { return &statement{sql: sql, inOrder: anyInOrder(s.lookups)} })
		return a.pl.exec(st, s.params, want, s.formats...)
	}
	if s.deletesEachOnce() {
		return send(s.deleteEachOnce())
	}
	// What equal rows become is in a series that begins at their start.
	starts, end := make([]int, len(w.counts)), 0
	for i, n := range w.counts {
		starts[i], end = end, end+n
	}
	with := s.withFound(starts)
	if r.op == entry.Delete {
		return send(with + " DELETE" + p.target.from() + " USING " + s.found(nil, nil))
	}
	a.set = a.set[:0]
	for c := range p.cols {
		for i := range w.of {
			if r.changes(i, c) {
				a.set = append(a.set, c)
				break
			}
		}
	}
	made, next := make([]entry.Value, r.rows*len(a.set)), starts
	for i, of := range w.of {
		for n, c := range a.set {
			made[next[of]*len(a.set)+n] = w.made[i*len(p.cols)+c]
		}
		next[of]++
	}
	from := s.found(made, a.set)
	update := p.updating(a.set, func(c int) string { return p.unnestedFrom("f", c) }, func(assignments string) *statement {
		return &statement{sql: "UPDATE " + p.target.aliased() + " SET " + assignments + " FROM " + from}
	})
	return send(with + " " + update.sql)
}

// sendSingly sends a statement for each row of the run.
func (a *applier) sendSingly(r *run, want expectation) error {
	p, w, width := r.plan, &r.whole, r.width()
	if r.op == entry.Delete {
		for i, n := range w.counts {
			a.identify(r.vals[i*width:][:width])
			for range n {
				if err := a.pl.exec(p.deleteSomeStatement(a.nulls), a.params, want); err != nil {
					return err
				}
			}
		}
		return nil
	}
	for i, of := range w.of {
		a.identify(r.vals[of*width:][:width])
		a.set = a.set[:0]
		for c := range width {
			if r.changes(i, c) {
				a.set = append(a.set, c)
				a.params = append(a.params, parameterOf(&w.made[i*width+c]))
			}
		}
		if err := a.pl.exec(p.updateSomeStatement(a.set, a.nulls), a.params, want); err != nil {
			return err
		}
	}
	return nil
}

// changes reports whether update i of the run changes column c. Unchanged columns keep their stored values, except
// for generated columns.
func (r *run) changes(i, c int) bool {
	width := r.width()
	return r.plan.cols[c].generated || !equal(&r.whole.made[i*width+c], &r.vals[r.whole.of[i]*width+c])
}

// nulls returns in how many of the run's different rows column i of the key is NULL.
func (r *run) nulls(i int) int {
	n := 0
	for width := r.width(); i < len(r.vals); i += width {
		if r.vals[i].Kind == entry.Null {
			n++
		}
	}
	return n
}

// appendInts appends the text form of an array of integers.
func appendInts(dst []byte, ints []int) []byte {
	dst = append(dst, '{')
	for i, n := range ints {
		if i > 0 {
			dst = append(dst, ',')
		}
		dst = strconv.AppendInt(dst, int64(n), 10)
	}
	return append(dst, '}')
}

// mixture has the changes of a table whose rows are found by all their values, and which has no
// unique constraint. Their order does not count, only what is left of them in the end: a row that
// was inserted and deleted again was never there. So the server reads the table for all of them
// together, also where inserts and deletes take turns.
type mixture struct {
	rows []mixedRow
	now  map[string][]int // the places in rows of the rows that have these values now
}

// mixedRow is what a row was before, nil if it was inserted, and what it is now, nil if it is
// deleted.
type mixedRow struct{ was, is []entry.Value }

func (m *mixture) reset() {
	clear(m.rows)
	clear(m.now)
	m.rows = m.rows[:0]
}

// mixes reports whether the changes of p's table may be in a mixture.
func (a *applier) mixes(p *plan) bool {
	return p.whole && p.free && len(p.key) > 0 && !a.singly(p, entry.Update) && !p.target.casts
}

// mixture returns the run of p's table, which is or becomes a mixture.
func (a *applier) mixture(p *plan) (*run, error) {
	r := &p.target.run
	if r.op != entry.Insert || r.plan != p || r.rows >= copyRowsMin {
		return a.run(p, entry.Update)
	}
	width := r.width()
	for at := 0; at < len(r.vals); at += width {
		a.becomes(r, mixedRow{is: append([]entry.Value(nil), r.vals[at:at+width]...)})
	}
	clear(r.vals)
	r.op, r.vals = entry.Update, r.vals[:0]
	return r, nil
}

// mix adds a change: of a row that was inserted (was is nil), deleted (is is nil) or updated.
func (a *applier) mix(p *plan, was, is []entry.Value) error {
	r, err := a.mixture(p)
	if err != nil {
		return err
	}
	row := mixedRow{was: was}
	if was != nil {
		a.key = appendKey(a.key[:0], was)
		if same := r.mixture.now[string(a.key)]; len(same) > 0 {
			last := same[len(same)-1]
			r.mixture.now[string(a.key)] = same[:len(same)-1]
			row, r.mixture.rows[last] = r.mixture.rows[last], mixedRow{}
		} else {
			row.was = a.keepRow(was, r)
		}
	}
	row.is = a.keepRow(is, r)
	a.becomes(r, row)
	r.rows++
	return a.sendFull(p.target)
}

// becomes adds a row that has its values from now on.
func (a *applier) becomes(r *run, row mixedRow) {
	if row.is != nil {
		if r.mixture.now == nil {
			r.mixture.now = make(map[string][]int)
		}
		a.key = appendKey(a.key[:0], row.is)
		r.mixture.now[string(a.key)] = append(r.mixture.now[string(a.key)], len(r.mixture.rows))
	}
	r.mixture.rows = append(r.mixture.rows, row)
}

// keepRow makes the values of a row valid until its run is sent.
func (a *applier) keepRow(row []entry.Value, r *run) []entry.Value {
	if row == nil {
		return nil
	}
	kept := make([]entry.Value, len(row))
	for i := range row {
		kept[i] = a.keep(row[i], r)
	}
	return kept
}

// sendMixture sends what is left of the changes. Deletes and updates find only rows that were
// there before.
func (a *applier) sendMixture(r *run) error {
	part := func(op entry.Op) *run {
		return &run{op: op, plan: r.plan, slot: r.slot, bytes: r.bytes, index: make(map[string]int)}
	}
	removed, updated, inserted := part(entry.Delete), part(entry.Update), part(entry.Insert)
	for _, row := range r.mixture.rows {
		switch {
		case row.was != nil && row.is != nil:
			updated.whole.of = append(updated.whole.of, a.take(updated, row.was))
			updated.whole.made = append(updated.whole.made, row.is...)
		case row.was != nil:
			a.take(removed, row.was)
		case row.is != nil:
			inserted.vals = append(inserted.vals, row.is...)
			inserted.rows++
		}
	}
	for _, part := range []*run{removed, updated} {
		if part.rows > 0 {
			if err := a.sendWhole(part); err != nil {
				return err
			}
		}
	}
	if inserted.rows > 0 {
		return a.sendPlain(inserted)
	}
	return nil
}
