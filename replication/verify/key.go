package verify

import (
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"

	"quorate/replication/sqltext"
)

// This file writes the SQL that finds rows by their key. Each subquery demands the order of the primary key, and has
// no condition of equality, which would let the planner drop a column from that order. With onePlan, only the
// key's index can then give the rows, whatever the statistics say.

// strategy is a comparison of a B-tree, and its place in Order.Operators.
type strategy int

const (
	less strategy = iota
	atMost
	equal
	atLeast
	greater
)

var plainOperators = [...]string{"<", "<=", "=", ">=", ">"}

// steps returns in how many steps two keys are compared. A comparison of rows takes one operator for all columns,
// so a key with an Order is compared column by column.
func (t *Table) steps() int { return max(len(t.Order), 1) }

// is compares the key of the row t with a key, in one step. The server reads each literal as the type of its column.
// It would cast a text, and such a cast can be one of the table's owner.
func (t *Table) is(step int, s strategy, key []string) string {
	values := make([]string, len(key))
	for i, v := range key {
		values[i] = sqltext.Literal(v) + "::" + t.Types[i]
	}
	if len(t.Order) == 0 {
		return fmt.Sprintf("(%s) %s (%s)", t.keyColumns(), plainOperators[s], strings.Join(values, ", "))
	}
	o := t.Order[step]
	condition := fmt.Sprintf("t.%s::%s OPERATOR(%s) %s::%[2]s", pgx.Identifier{t.Key[step]}.Sanitize(), o.Input, o.Operators[s], values[step])
	if o.Collation != "" {
		condition += " COLLATE " + o.Collation
	}
	return condition
}

// inRange returns a FROM item t with the rows of a range, in the order of the key.
func (t *Table) inRange(after, through []string) string {
	if len(t.Key) == 0 {
		return t.from() + " t"
	}
	upper := t.upTo(through)
	if after == nil {
		return "(" + t.sorted("t.*", upper) + ") t"
	}
	// First the rows that have all but the last column in common with after, and so on.
	var scans []string
	for step := t.steps() - 1; step >= 0; step-- {
		conditions := []string{upper, t.is(step, greater, after)}
		for same := range step {
			conditions = append(conditions, t.is(same, atLeast, after), t.is(same, atMost, after))
		}
		scans = append(scans, "("+t.sorted("t.*", conditions...)+")")
	}
	return "(" + strings.Join(scans, " UNION ALL ") + ") t"
}

// upTo returns the condition that ends a range. IS TRUE keeps the planner from looking into an expression.
func (t *Table) upTo(through []string) string {
	if through == nil {
		return "true"
	}
	last := t.steps() - 1
	condition := t.is(last, atMost, through)
	if last == 0 {
		return condition
	}
	for step := last - 1; step >= 0; step-- {
		condition = fmt.Sprintf("%s OR %s AND (%s)", t.is(step, less, through), t.is(step, equal, through), condition)
	}
	return fmt.Sprintf("%s AND (%s) IS TRUE", t.is(0, atMost, through), condition)
}

// nearest returns a query for some columns of one row at most. That is the row with a key, if there is one: see has.
func (t *Table) nearest(columns string, key []string) string {
	var conditions []string
	for step := range t.steps() {
		conditions = append(conditions, t.is(step, atLeast, key))
	}
	if t.steps() > 1 {
		conditions = append(conditions, t.is(0, atMost, key))
	}
	return t.sorted(columns, conditions...) + " LIMIT 1"
}

// has returns the condition that the row t has a key. No index can serve it.
func (t *Table) has(key []string) string {
	var conditions []string
	for step := range t.steps() {
		conditions = append(conditions, t.is(step, equal, key))
	}
	return "(" + strings.Join(conditions, " AND ") + ") IS TRUE"
}

// sorted names no operator class and no collation, because a primary key has those of its columns.
func (t *Table) sorted(columns string, conditions ...string) string {
	return fmt.Sprintf("SELECT %s FROM %s t WHERE %s ORDER BY %s", columns, t.from(), strings.Join(conditions, " AND "), t.keyColumns())
}

// keyTexts returns the text of the key columns. A cast to text could be one of the
// table's owner.
func (t *Table) keyTexts() string { return "ARRAY[" + t.eachKey("format('%s', ", ")") + "]::text[]" }

func (t *Table) keyColumns() string { return t.eachKey("", "") }

// eachKey lists the key columns, each between two pieces of SQL.
func (t *Table) eachKey(before, after string) string {
	columns := make([]string, len(t.Key))
	for i, k := range t.Key {
		columns[i] = before + "t." + pgx.Identifier{k}.Sanitize() + after
	}
	return strings.Join(columns, ", ")
}

// id returns a key as one text.
func id(key []string) string { return strings.Join(key, "\x00") }

func setOf(keys [][]string) map[string]bool {
	set := make(map[string]bool, len(keys))
	for _, key := range keys {
		set[id(key)] = true
	}
	return set
}
