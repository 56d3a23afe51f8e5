package replay

import (
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
)

// The log has all values of an updated row, and not which of them the client has set. Mostly it does no harm to assign
// them all. But the server computes a generated column again as soon as a statement names one of its inputs. For
// SET views = views + 1 beside a tsvector, that would parse the text, store the vector again and index all its words, and
// might give it a value that the leader does not have. So inputs are assigned only in rows where they differ.

// assigning is how an update writes some columns of its plan.
type assigning struct {
	plan  *plan
	set   []int
	value func(c int) string
}

// branch is one UPDATE, for the rows that meet its conditions.
type branch struct {
	conditions []string
	columns    []int
}

// updating builds the update of the columns in set. form returns an UPDATE with some assignments, which ends in its WHERE.
func (p *plan) updating(set []int, value func(c int) string, form func(assignments string) *statement) *statement {
	u := assigning{plan: p, set: set, value: value}
	comparison := p.comparison(set, value)
	branches := u.branches()
	var st *statement
	var parts, counts []string
	for i, b := range branches {
		st = form(u.assignments(b.columns))
		if len(b.conditions) > 0 {
			st.sql += " AND " + opaque(b.conditions)
		}
		if st.sql += comparison; len(branches) == 1 {
			return st
		}
		if comparison == "" {
			st.sql += " RETURNING true"
		}
		parts, counts = append(parts, fmt.Sprintf("b%d AS (%s)", i, st.sql)), append(counts, fmt.Sprintf("SELECT FROM b%d", i))
	}
	// All parts see the rows as they were before the statement, so each row meets the conditions of exactly one.
	st.sql = "WITH " + strings.Join(parts, ", ") + " " + strings.Join(counts, " UNION ALL ")
	return st
}

// branches divides the rows by the inputs that change in them. The inputs of a column whose value is not in the log come
// first: unless one of them has changed, the leader has not computed that column, and no change of another input may have
// it computed here. Of these, those of proved expressions come last, because only they do change without a report.
func (u assigning) branches() (all []branch) {
	p := u.plan
	var written, fixed, ofUnproved, ofProved, ofOthers []int
	for _, c := range u.set {
		switch column := p.cols[c].targetColumn; {
		case p.computed(c):
			continue
		case column.identityAlways && p.ordinary.identity == nil:
			fixed = append(fixed, c)
			continue
		case p.whole: // the log has the old values, so set has only what changes
		case u.feeds(column, func(g *targetColumn) bool { return !g.proved && u.untold(g) }):
			ofUnproved = append(ofUnproved, c)
		case u.feeds(column, u.untold):
			ofProved = append(ofProved, c)
		case u.feeds(column, nil):
			ofOthers = append(ofOthers, c)
		}
		written = append(written, c)
	}
	var conditions []string
	if fixed != nil {
		conditions = append(conditions, u.same(fixed))
	}
	for _, inputs := range [][]int{ofUnproved, ofProved, ofOthers} {
		if inputs == nil {
			continue
		}
		all = append(all, branch{append(slices.Clone(conditions), "NOT "+u.same(inputs)), written})
		conditions = append(conditions, u.same(inputs))
		written = slices.DeleteFunc(slices.Clone(written), func(c int) bool { return slices.Contains(inputs, c) })
	}
	return append(all, branch{conditions, written})
}

// untold reports whether the leader reports a generated column, and has not done so for these rows.
func (u assigning) untold(generated *targetColumn) bool {
	return generated.reported && !slices.ContainsFunc(u.set, func(c int) bool { return u.plan.cols[c].targetColumn == generated })
}

// feeds reports whether a column is an input of a generated one that passes a test; nil: of any.
func (u assigning) feeds(column *targetColumn, test func(generated *targetColumn) bool) bool {
	for i := range u.plan.target.columns {
		if g := &u.plan.target.columns[i]; slices.Contains(g.inputs, column.number) && (test == nil || test(g)) {
			return true
		}
	}
	return false
}

// same returns the condition that some columns of row t have their new values already.
func (u assigning) same(columns []int) string {
	conditions := make([]string, len(columns))
	for i, c := range columns {
		conditions[i] = textOf(u.plan.stored(c)) + " OPERATOR(pg_catalog.=) " + textOf(u.value(c))
	}
	return "(" + strings.Join(conditions, " AND ") + ")"
}

func (u assigning) assignments(columns []int) string {
	if len(columns) == 0 {
		return u.nothing()
	}
	assignments := make([]string, len(columns))
	for i, c := range columns {
		assignments[i] = u.plan.cols[c].name + " = " + u.value(c)
	}
	return strings.Join(assignments, ", ")
}

// nothing returns an assignment that changes nothing. The row must be there all the same, and a subscriber is to see the update.
func (u assigning) nothing() string {
	harm := func(c *targetColumn) int {
		switch {
		case c.identityAlways && u.plan.ordinary.identity == nil:
			return 4 // which the server refuses
		case c.generated:
			return 3
		case u.feeds(c, u.untold):
			return 2
		case u.feeds(c, nil):
			return 1
		}
		return 0
	}
	least := slices.MinFunc(u.plan.target.columns, func(a, b targetColumn) int { return harm(&a) - harm(&b) })
	name := pgx.Identifier{least.name}.Sanitize()
	if least.generated && !slices.Contains(u.plan.ordinary.generated, least.name) {
		return name + " = DEFAULT"
	}
	return name + " = t." + name
}
