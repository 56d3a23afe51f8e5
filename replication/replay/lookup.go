package replay

import (
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"quorate/replication/entry"
)

// The planner's statistics can be wrong by any factor, and a generic plan outlives them. If it takes a
// table for one row, all ways to read that table cost the same. So replay leaves it no choice:
//
//   - Settings take away all scans but those by index and by ctid, and all joins but the nested loop.
//   - A subquery with LIMIT or OFFSET is planned by itself, which fixes the order of a join.
//   - Where a second index could serve, the subquery asks for the order of the right one, and
//     sorting is off.

// tableIndex is a valid index of a table.
type tableIndex struct {
	oid        uint32
	unique     bool
	predicate  string // as a pg_node_tree; "": it has all rows
	skipsNulls bool   // its predicate is only that its first column is not NULL
	columns    []indexColumn
}

// indexColumn says how to compare a column so that its index serves.
type indexColumn struct {
	name    string // "": an expression
	number  int16
	cast    string // the cast to the type of the operators, such as "::text"; "": the column has that type
	collate string // "": the index has the collation that a comparison gets anyway
	equal   string // as OPERATOR(schema.name); "": the index cannot look for a value
	atMost  string
	atLeast string
	order   string // what follows the column in ORDER BY; "": the index has no order
	arrays  bool   // = ANY (ARRAY[value]) means the same as = value
}

func (t *target) loadTableIndexes(ctx context.Context, conn *pgx.Conn) error {
	// The operators of enums accept no domain. The cast in ORDER BY keeps the planner from reading all indexes in their order.
	// A GiST index on floating-point numbers does not find NaN.
	rows, err := query(ctx, conn, `
		SELECT i.indexrelid, i.indisunique, coalesce(i.indpred::text, ''),
		       coalesce(pg_get_expr(i.indpred, i.indrelid) = '(' || quote_ident(a.attname) || ' IS NOT NULL)', false),
		       coalesce(a.attname::text, ''), i.indkey[k],
		       coalesce('::' || format_type(nullif(CASE WHEN NOT c.generic THEN c.opcintype WHEN c.opcintype = 'anyenum'::regtype THEN (
		           WITH RECURSIVE base (oid, next) AS (
		               SELECT 0::oid, a.atttypid
		               UNION ALL SELECT next, (SELECT y.typbasetype FROM pg_type y WHERE y.oid = next) FROM base WHERE next <> 0)
		           SELECT oid FROM base WHERE next = 0) END, a.atttypid), -1), ''),
		       CASE WHEN i.indcollation[k] <> a.attcollation OR a.typcollation NOT IN (0, '"default"'::regcollation, a.attcollation)
		            THEN ' COLLATE ' || i.indcollation[k]::regcollation::text ELSE '' END,
		       ARRAY (SELECT coalesce((
		                  SELECT (SELECT format('OPERATOR(%s.%s)', o.oprnamespace::regnamespace, o.oprname) FROM pg_operator o
		                           WHERE o.oid = m.amopopr AND (c.amname = 'btree' OR o.oprname = '=')) AS name
		                    FROM pg_amop m WHERE (m.amopfamily, m.amoplefttype, m.amoprighttype) = (c.opcfamily, c.opcintype, c.opcintype)
		                     AND CASE WHEN c.amname = 'btree' THEN m.amopstrategy = s ELSE c.amname IN ('hash', 'gist', 'spgist') AND s = 3 END
		                     AND NOT (c.amname = 'gist' AND c.opcintype IN ('float4'::regtype, 'float8'::regtype))
		                   ORDER BY name LIMIT 1), '') FROM generate_series(1, 5) s),
		       c.opcdefault AND (c.generic OR c.opcintype IN (a.atttypid, a.typbasetype)) IS TRUE, i.indoption[k], c.arrays
		  FROM pg_index i CROSS JOIN generate_series(0, i.indnkeyatts - 1) k
		  LEFT JOIN LATERAL (SELECT a.attname, a.atttypid, a.attcollation, y.typcollation, y.typbasetype
		                       FROM pg_attribute a, LATERAL (SELECT * FROM pg_type y WHERE y.oid = a.atttypid OFFSET 0) y
		                      WHERE a.attrelid = i.indrelid AND a.attnum = i.indkey[k] OFFSET 0) a ON true,
		       LATERAL (SELECT c.*, (SELECT amname FROM pg_am WHERE oid = c.opcmethod), y.typtype = 'p' AS generic,
		                       y.oid = 'anyenum'::regtype OR y.typtype <> 'p' AND y.typcategory <> 'A' AND y.typarray <> 0 AS arrays
		                  FROM pg_opclass c, LATERAL (SELECT * FROM pg_type y WHERE y.oid = c.opcintype OFFSET 0) y
		                 WHERE c.oid = i.indclass[k] OFFSET 0) c
		 WHERE i.indrelid = $1 AND i.indisvalid ORDER BY i.indexrelid::int8, k`, t.oid)
	if err == nil {
		var x tableIndex
		var c indexColumn
		var operators []string
		var usualOrder bool
		var option int16
		into := []any{&x.oid, &x.unique, &x.predicate, &x.skipsNulls, &c.name, &c.number, &c.cast, &c.collate, &operators, &usualOrder, &option, &c.arrays}
		_, err = pgx.ForEachRow(rows, into, func() error {
			if n := len(t.tableIndexes); n == 0 || t.tableIndexes[n-1].oid != x.oid {
				t.tableIndexes = append(t.tableIndexes, x)
			}
			c.atMost, c.equal, c.atLeast, c.order = operators[1], operators[2], operators[3], orderOf(operators, usualOrder, option)
			last := &t.tableIndexes[len(t.tableIndexes)-1]
			last.columns = append(last.columns, c)
			return nil
		})
	}
	if err != nil {
		return fmt.Errorf("read the indexes of table %s: %w", t.shown, err)
	}
	return nil
}

// orderOf returns an indexColumn's order, from the operators of a B-tree's five strategies and from indoption.
func orderOf(operators []string, usual bool, option int16) string {
	if slices.Contains(operators, "") {
		return ""
	}
	direction, operator, nulls := " ASC", operators[0], " NULLS LAST"
	if option&1 != 0 {
		direction, operator = " DESC", operators[4]
	}
	if option&2 != 0 {
		nulls = " NULLS FIRST"
	}
	if usual {
		return direction + nulls
	}
	return " USING " + operator + nulls
}

// lookup is a way to find rows: by the first columns of one index.
type lookup struct {
	plan    *plan
	index   *tableIndex
	columns []indexColumn
	key     []int // the place of each column in the plan's key
	// inOrder: the planner could take another index, unless it is asked for the order of this one.
	inOrder bool
	// middleInOrder: another index has the order of the first and the last column.
	middleInOrder bool
}

// lookupBy returns the lookup by at most n columns of an index; nil if the plan's key lacks the first.
func (p *plan) lookupBy(x *tableIndex, n int) *lookup {
	l := &lookup{plan: p, index: x}
	for _, c := range x.columns[:n] {
		at := slices.IndexFunc(p.key, func(k int) bool { return p.cols[k].targetColumn.name == c.name })
		if at < 0 || c.equal == "" || slices.Contains(l.key, at) {
			break
		}
		l.columns, l.key = append(l.columns, c), append(l.key, at)
	}
	if len(l.key) == 0 || x.predicate != "" && !x.skipsNulls {
		return nil
	}
	for i := range p.target.tableIndexes {
		if other := &p.target.tableIndexes[i]; other != x && l.hasOrder() {
			l.inOrder = l.inOrder || slices.ContainsFunc(l.columns, other.mentions)
			l.middleInOrder = l.middleInOrder || len(l.columns) > 2 && other.mentions(l.columns[0]) && other.mentions(l.columns[len(l.columns)-1])
		}
	}
	return l
}

// mentions reports whether a condition on a column may let the planner use the index.
func (x *tableIndex) mentions(c indexColumn) bool {
	return slices.ContainsFunc(x.columns, func(own indexColumn) bool { return own.number == c.number }) ||
		strings.Contains(x.predicate, fmt.Sprintf(":varattno %d ", c.number))
}

func (l *lookup) hasOrder() bool {
	return !slices.ContainsFunc(l.columns, func(c indexColumn) bool { return c.order == "" })
}

// keyValues gives the SQL for the value of column i of a plan's key; "": it is NULL.
type keyValues func(i int) string

// equal returns the condition that the columns have these values.
func (l *lookup) equal(values keyValues) string { return l.conditions(values, false) }

// disguised is equal in words that the planner does not take for equality. It would drop a column
// that equals a constant from ORDER BY, and would consider to read the whole index for a join.
//
// A scan ends at its last match only if all columns but the last are compared by equality. Before
// PostgreSQL 17, = ANY keeps the order only in the first column.
func (l *lookup) disguised(values keyValues) string { return l.conditions(values, true) }

func (l *lookup) conditions(values keyValues, disguise bool) string {
	conditions := make([]string, len(l.columns))
	for n, c := range l.columns {
		value := values(l.key[n])
		if value == "" {
			conditions[n] = l.plan.isNull(l.key[n])
			continue
		}
		column := l.column(n) + c.cast + c.collate + " "
		value += c.cast
		switch first, last := n == 0, n == len(l.columns)-1; {
		case !disguise || !first && !last && !l.middleInOrder:
			conditions[n] = column + c.equal + " " + value
		case first && !last && c.arrays:
			conditions[n] = column + c.equal + " ANY (ARRAY[" + value + "])"
		default:
			conditions[n] = column + c.atLeast + " " + value + " AND " + column + c.atMost + " " + value
		}
	}
	return strings.Join(conditions, " AND ")
}

func (l *lookup) column(n int) string { return "t." + l.plan.cols[l.plan.key[l.key[n]]].name }

// from returns a query, from FROM on, for the rows t that have these values and meet a filter, which is
// "" or begins with AND. The caller adds LIMIT or OFFSET.
func (l *lookup) from(values keyValues, filter string) string {
	if !l.inOrder {
		return l.plan.target.from() + " WHERE " + l.equal(values) + filter
	}
	order := make([]string, len(l.columns))
	for n, c := range l.columns {
		order[n] = l.column(n) + c.collate + c.order
	}
	return l.plan.target.from() + " WHERE " + l.disguised(values) + filter + " ORDER BY " + strings.Join(order, ", ")
}

// joins reports whether a join on disguised has only one plan, which then needs no subquery.
func (l *lookup) joins() bool {
	return !l.inOrder && l.hasOrder() && (len(l.columns) == 1 || l.columns[0].arrays)
}

// opaque returns a condition that no index serves. Its parts are tested in their order.
func opaque(conditions []string) string {
	if len(conditions) == 0 {
		return "true"
	}
	return "CASE WHEN " + strings.Join(conditions, " AND ") + " THEN true END"
}

// A bulk delete mostly takes rows that are neighbours in an index, such as the oldest ones. One scan
// of their range then replaces a search for each of them.

// hasUsualOrder reports whether the index compares the column with the server's own operators for its type.
func (c *indexColumn) hasUsualOrder() bool {
	return c.cast == "" && c.atLeast == "OPERATOR(pg_catalog.>=)"
}

// fromRange returns a query, from FROM on, for the rows t whose first column of the lookup meets a condition.
func (l *lookup) fromRange(condition string) string {
	sql := l.plan.target.from() + " WHERE " + condition
	if l.inOrder {
		sql += " ORDER BY " + l.column(0) + l.columns[0].order
	}
	return sql
}

func (c *planColumn) between(least, greatest string) string {
	return "t." + c.name + " OPERATOR(pg_catalog.<=) " + greatest + " AND t." + c.name + " OPERATOR(pg_catalog.>=) " + least
}

// keyRanges returns the keys of a run of deletes as ranges of consecutive integers: an array of the first
// keys, and one of the last. It returns nil if that would not halve the searches.
func (r *run) keyRanges() [][]byte {
	p := r.plan
	if r.op != entry.Delete || len(p.key) != 1 || p.target.partitioned || p.byKey == nil || !p.byKey.joins() || !p.byKey.columns[0].hasUsualOrder() {
		return nil
	}
	typ := p.cols[p.key[0]].typ
	if typ != "integer" && typ != "bigint" {
		return nil
	}
	keys := r.numbers(0)
	if keys == nil {
		return nil
	}
	var ends []entry.Value // two for each range
	var last int64
	for i, k := range keys {
		if i == 0 || k.number != last+1 {
			ends = append(ends, r.vals[k.row], entry.Value{})
		}
		ends[len(ends)-1], last = r.vals[k.row], k.number
	}
	if len(ends) > r.rows {
		return nil
	}
	return [][]byte{appendArray(nil, ends, 2, 0), appendArray(nil, ends, 2, 1)}
}

// deleteRangesStatement returns the statement that takes keyRanges.
func (p *plan) deleteRangesStatement() *statement {
	return p.other("ranges", func() *statement {
		array := p.cols[p.key[0]].typ + "[]"
		functions := []string{"pg_catalog.unnest(" + parameter(1, array) + ")", "pg_catalog.unnest(" + parameter(2, array) + ")"}
		return &statement{sql: "DELETE" + p.target.from() + " USING " + rowsFrom(functions, "u", []string{"low", "high"}) + " WHERE " +
			p.cols[p.key[0]].between("u.low", "u.high")}
	})
}

// numbered is a row of a run, with the value of one column.
type numbered struct {
	number int64
	row    int
}

// numbers returns the rows of a run of deletes in the order of column i of the key, which is an integer or a time.
// Rows with equal values keep their order. It returns nil if a value is NULL or unusual.
func (r *run) numbers(i int) []numbered {
	number, width := binaryTypes[r.plan.cols[r.plan.key[i]].typ].number, r.width()
	if number == nil {
		return nil
	}
	rows := make([]numbered, len(r.vals)/width)
	for row := range rows {
		v := &r.vals[row*width+i]
		n, ok := number(v.Data)
		if !ok || v.Kind == entry.Null {
			return nil
		}
		rows[row] = numbered{n, row}
	}
	slices.SortFunc(rows, func(a, b numbered) int { return cmp.Or(cmp.Compare(a.number, b.number), a.row-b.row) })
	return rows
}

// tableBytesPerRowMax bounds the size of a table without an index, for each row of a run, up to which a span is
// tried. A failed try reads the table once more, and in a larger one that reading is most of the work.
const tableBytesPerRowMax = 4096

// span has the rows of a table from the least to the greatest value that a run has in one column.
type span struct {
	column          *planColumn
	least, greatest []byte
	lookup          *lookup // nil: the table has no index that finds rows
}

// chooseSpan returns the most promising span of a run that deletes each row once; nil if there is none.
// It brings the run into the order of the span's index.
func (s *search) chooseSpan() *span {
	// A confined statement would contain its values twice. Very large values are not worth a second copy either.
	if s.plan.target.owner != 0 || s.bytes > 2*wholeBytesMax {
		return nil
	}
	lookups := s.rangeLookups()
	for _, typ := range boundedTypes {
		for i, k := range s.plan.key {
			column, at := &s.plan.cols[k], slices.IndexFunc(lookups, func(l *lookup) bool { return l.key[0] == i })
			if column.typ != typ || at < 0 && len(s.lookups) > 0 {
				continue
			}
			rows := s.numbers(i)
			if rows == nil {
				continue
			}
			value := func(n numbered) []byte { return s.vals[n.row*s.width()+i].Data }
			within := &span{column: column, least: value(rows[0]), greatest: value(rows[len(rows)-1])}
			if at >= 0 {
				within.lookup = lookups[at]
				s.sortLike(within.lookup, rows)
			}
			return within
		}
	}
	return nil
}

// sortLike brings the run into the order of an index, given the numbers of its first column.
func (s *search) sortLike(l *lookup, rows []numbered) {
	if strings.HasPrefix(l.columns[0].order, " DESC") {
		slices.SortFunc(rows, func(a, b numbered) int { return cmp.Or(cmp.Compare(b.number, a.number), a.row-b.row) })
	}
	if slices.IsSortedFunc(rows, func(a, b numbered) int { return a.row - b.row }) {
		return
	}
	before, width := slices.Clone(s.vals), s.width()
	for i, n := range rows {
		copy(s.vals[i*width:], before[n.row*width:][:width])
	}
}

// wholeSpan returns a subquery for the places of all rows in a span, if these rows have the values of the run in
// the run's order. Otherwise it is NULL. Comparing whole columns needs neither a hash table nor a sort.
//
// The rows are counted first, because the rows that are not in the run may be too large for an array.
func (s *search) wholeSpan(within *span) string {
	p, typ := s.plan, within.column.typ
	inSpan := within.column.between(s.add(within.least, typ), s.add(within.greatest, typ))
	count := s.add(strconv.AppendInt(nil, int64(s.rows), 10), "int8")
	var counted, compared string // queries from FROM on
	conditions := []string{"pg_catalog.cardinality((TABLE span)) = " + count}
	if within.lookup != nil {
		counted = within.lookup.fromRange(inSpan)
		compared = counted
	} else {
		counted = p.target.from() + " WHERE " + opaque([]string{inSpan})
		compared = p.target.from() + " WHERE t.ctid = ANY ((TABLE span)::tid[])"
		conditions = slices.Insert(conditions, 0, fmt.Sprintf("pg_catalog.pg_relation_size('%d'::oid) / %d <= %s", p.target.oid, tableBytesPerRowMax, count))
	}
	conditions = append(conditions, "(SELECT "+s.sameColumns()+" FROM (SELECT "+p.columnList(p.key)+compared+" OFFSET 0) AS t)")
	return "(WITH span AS MATERIALIZED (SELECT ARRAY (SELECT t.ctid" + counted + " LIMIT " + count + " + 1)) SELECT (TABLE span) WHERE " + opaque(conditions) + ")"
}

// sameColumns returns the aggregate condition that the rows t have the values of the run, in its order.
func (s *search) sameColumns() string {
	p := s.plan
	inTable, inU := s.sortable(func(k int) string { return "t." + p.cols[k].name }), s.sortable(p.unnested)
	same := make([]string, len(p.key))
	for i, k := range p.key {
		inRun := "ARRAY (SELECT " + inU[i] + " FROM u)"
		if s.exact(i) && p.cols[k].elementOfArray {
			inRun = parameter(i+1, p.cols[k].typ+"[]") // see withRun
		}
		same[i] = "pg_catalog.array_eq(pg_catalog.array_agg(" + inTable[i] + "), " + inRun + ")"
	}
	return strings.Join(same, " AND ")
}

// The server needs longer to parse a row's values from the text of arrays than to delete the row. So values that
// only serve to find rows are sent in binary, where their type is common and their text has its usual form.

// binaryType says how the values of a type are sent in binary.
type binaryType struct {
	oid       uint32
	sizeBytes int // 0: a value is its text
	// number returns the bits of a value, or false if only the server can read the text.
	number func(text []byte) (int64, bool)
}

var binaryTypes = map[string]binaryType{
	"text":                        {oid: pgtype.TextOID},
	"character varying":           {oid: pgtype.VarcharOID},
	"integer":                     {pgtype.Int4OID, 4, integerOf(32)},
	"bigint":                      {pgtype.Int8OID, 8, integerOf(64)},
	"double precision":            {pgtype.Float8OID, 8, floatBits},
	"timestamp without time zone": {pgtype.TimestampOID, 8, microsecondsOf("")},
	"timestamp with time zone":    {pgtype.TimestamptzOID, 8, microsecondsOf("+00")},
}

func integerOf(bits int) func([]byte) (int64, bool) {
	return func(text []byte) (int64, bool) {
		n, err := strconv.ParseInt(string(text), 10, bits)
		return n, err == nil
	}
}

func floatBits(text []byte) (int64, bool) {
	f, err := strconv.ParseFloat(string(text), 64)
	return int64(math.Float64bits(f)), err == nil
}

// microsecondsOf reads times of the years 1 to 9999 that end with a zone. The server counts from the year 2000.
func microsecondsOf(zone string) func([]byte) (int64, bool) {
	epoch := time.Date(2000, time.January, 1, 0, 0, 0, 0, time.UTC).UnixMicro()
	return func(text []byte) (int64, bool) {
		end := len(text) - len(zone)
		if end < len(time.DateTime) || string(text[end:]) != zone {
			return 0, false
		}
		// Package time has a fast parser only for RFC 3339.
		form := append(append(make([]byte, 0, 32), text[:end]...), 'Z')
		form[len(time.DateOnly)] = 'T'
		var t time.Time
		err := t.UnmarshalText(form)
		return t.UnixMicro() - epoch, err == nil
	}
}

// binaryArray returns column c of some rows as an array in binary format; nil if it must be sent as text.
func binaryArray(typ string, vals []entry.Value, width, c int) []byte {
	t, ok := binaryTypes[typ]
	if !ok {
		return nil
	}
	rows := len(vals) / width
	array := make([]byte, 0, 20+12*rows)
	for _, field := range []uint32{1, 1, t.oid, uint32(rows), 1} { // dimensions, may have NULLs, type, length, lower bound
		array = binary.BigEndian.AppendUint32(array, field)
	}
	for i := c; i < len(vals); i += width {
		switch v := &vals[i]; {
		case v.Kind == entry.Null:
			array = binary.BigEndian.AppendUint32(array, math.MaxUint32)
		case t.sizeBytes == 0:
			array = append(binary.BigEndian.AppendUint32(array, uint32(len(v.Data))), v.Data...)
		default:
			n, ok := t.number(v.Data)
			if !ok {
				return nil
			}
			var bits [8]byte
			binary.BigEndian.PutUint64(bits[:], uint64(n))
			array = append(binary.BigEndian.AppendUint32(array, uint32(t.sizeBytes)), bits[8-t.sizeBytes:]...)
		}
	}
	return array
}
