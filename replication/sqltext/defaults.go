package sqltext

import (
	"slices"
	"strings"
)

// A NewDefault is the default of a column that an ALTER TABLE adds.
type NewDefault struct {
	Column string

	name       string // as it is written
	start, end int    // of the expression
	after      int    // the end of the subcommand
}

// NewDefaults lists those defaults of an ALTER TABLE's new columns that are more than one constant or word.
// Further statements may follow that one, if they add no column with a default.
// backslashes says that standard_conforming_strings is off.
func NewDefaults(statement string, backslashes bool) (all []NewDefault) {
	statements := lex(statement, backslashes).statements()
	if len(statements) == 0 || !statements[0].at(0).is("alter") || !statements[0].at(1).is("table") ||
		slices.ContainsFunc(statements[1:], func(s tokens) bool { return s.has("add") && s.has("default") }) {
		return nil
	}
	for _, action := range statements[0][2:].afterTable().outsideBrackets() {
		name := 1
		if action.at(name).is("column") {
			name++
		}
		if action.at(name).is("if") && action.at(name+1).is("not") {
			name += 3
		}
		column := action.at(name)
		if !action.at(0).is("add") || !column.identifier() || column.escaped || column.isAny("constraint", "check", "unique", "primary", "foreign") {
			continue
		}
		if expression := action[name+1:].defaultExpression(); len(expression) > 1 {
			all = append(all, NewDefault{
				Column: column.text, name: statement[column.start:column.end],
				start: expression[0].start, end: expression[len(expression)-1].end, after: action[len(action)-1].end,
			})
		}
	}
	return all
}

// WithConstants returns the statement with a constant in place of each of these defaults. A further subcommand then
// gives the column its default, which the server does not evaluate there.
func WithConstants(statement string, defaults []NewDefault, constant func(column string) string) string {
	for _, d := range slices.Backward(defaults) {
		statement = strings.Join([]string{
			statement[:d.start], " ", constant(d.Column), " ", statement[d.end:d.after],
			", ALTER COLUMN ", d.name, " SET DEFAULT ", statement[d.start:d.end], statement[d.after:],
		}, "")
	}
	return statement
}

// outsideBrackets splits a list at its commas. It leaves out what stands within parentheses, brackets and CASE.
func (s tokens) outsideBrackets() []tokens {
	items, depth := []tokens{nil}, 0
	for _, t := range s {
		if t.isAny(")", "]", "end") {
			depth--
		}
		if depth == 0 && t.is(",") {
			items = append(items, nil)
		} else if depth == 0 {
			items[len(items)-1] = append(items[len(items)-1], t)
		}
		if t.isAny("(", "[", "case") {
			depth++
		}
	}
	return items
}

// defaultExpression returns what follows DEFAULT in the definition of a column, up to the next constraint.
func (s tokens) defaultExpression() tokens {
	for i, t := range s {
		if !t.is("default") || s.at(i-1).isAny("by", "set", "compression", "storage", ".") {
			continue
		}
		end := min(i+2, len(s))
		for end < len(s) && !s.beginsConstraint(end) {
			end++
		}
		return s[i+1 : end]
	}
	return nil
}

func (s tokens) beginsConstraint(i int) bool {
	switch before := s.at(i - 1); {
	case before.isAny(".", "is", "from"):
		return false
	case s[i].is("null"):
		return before.kind != symbol || before.isAny(")", "]") || isDigit(before.text[0])
	}
	return s[i].isAny("not", "constraint", "check", "unique", "primary", "references", "collate")
}
