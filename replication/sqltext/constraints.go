package sqltext

import "strings"

// WithoutValidation returns an ALTER TABLE with NOT VALID behind each constraint that it adds, and whether one of them
// is a foreign key. It returns "" unless the statement does nothing but add valid CHECK constraints and foreign keys.
// backslashes says that standard_conforming_strings is off.
func WithoutValidation(statement string, backslashes bool) (text string, foreignKey bool) {
	statements := lex(statement, backslashes).statements()
	if len(statements) != 1 || !statements[0].at(0).is("alter") || !statements[0].at(1).is("table") {
		return "", false
	}
	var b strings.Builder
	copied := 0
	for _, action := range statements[0][2:].afterTable().outsideParentheses() {
		kind := 1
		if action.at(kind).is("constraint") {
			kind += 2
		}
		if !action.at(0).is("add") || !action.at(kind).isAny("check", "foreign") || action.declinesValidation() {
			return "", false
		}
		end := action[len(action)-1].end
		b.WriteString(statement[copied:end] + " NOT VALID")
		copied, foreignKey = end, foreignKey || action[kind].is("foreign")
	}
	return b.String() + statement[copied:], foreignKey
}

// afterTable skips [IF EXISTS] [ONLY] name [*].
func (s tokens) afterTable() tokens {
	i := 0
	if s.at(0).is("if") && s.at(1).is("exists") {
		i = 2
	}
	if s.at(i).is("only") {
		i++
	}
	for i++; s.at(i).is("."); {
		i += 2
	}
	if s.at(i).is("*") {
		i++
	}
	return s[min(i, len(s)):]
}

// outsideParentheses splits a list at its commas, and leaves out what stands within parentheses. It returns at least one item.
func (s tokens) outsideParentheses() []tokens {
	items, depth := []tokens{nil}, 0
	for _, t := range s {
		if t.is(")") {
			depth--
		}
		if depth == 0 && t.is(",") {
			items = append(items, nil)
		} else if depth == 0 {
			items[len(items)-1] = append(items[len(items)-1], t)
		}
		if t.is("(") {
			depth++
		}
	}
	return items
}

// declinesValidation reports whether a constraint is NOT VALID or NOT ENFORCED.
func (s tokens) declinesValidation() bool {
	for i, t := range s {
		if t.is("not") && s.at(i+1).isAny("valid", "enforced") {
			return true
		}
	}
	return false
}
