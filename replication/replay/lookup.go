package replay

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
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
	cast    string // to the type of the operators, such as "::text"; "": it has that type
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
