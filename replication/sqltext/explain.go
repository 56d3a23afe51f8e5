package sqltext

import "slices"

// createsByExplain reports whether a statement is an EXPLAIN ANALYZE that creates a table which is not temporary, or a
// materialized view. PostgreSQL fires no event trigger for these.
func (s tokens) createsByExplain() bool {
	if !s.at(0).is("explain") {
		return false
	}
	analyzes, rest := s[1:].explainOptions()
	if !analyzes {
		return false
	}
	if rest.at(0).is("create") {
		return rest[1:].isLasting()
	}
	for i, t := range rest {
		if t.is("into") && i > 0 && !rest[i-1].isAny("insert", "merge", "as", ".") {
			return rest[i+1:].isLasting()
		}
	}
	return false
}

// explainOptions reads what follows the word EXPLAIN, up to the statement.
func (s tokens) explainOptions() (analyzes bool, statement tokens) {
	if s.at(0).isAny("analyze", "analyse") {
		if s.at(1).is("verbose") {
			return true, s[2:]
		}
		return true, s[1:]
	}
	end := slices.IndexFunc(s, func(t token) bool { return t.is(")") })
	if !s.at(0).is("(") || end < 0 {
		return false, s
	}
	for i := 1; i < end; i++ {
		if s[i].identifier() && (s[i].text == "analyze" || s[i].text == "analyse") {
			analyzes = !slices.Contains([]string{"false", "off", "0"}, Lower(s[i+1].text))
		}
	}
	return analyzes, s[end+1:]
}

// isLasting takes what follows CREATE or INTO, and reports whether the new relation is not temporary.
func (s tokens) isLasting() bool {
	if s.at(0).isAny("local", "global") && s.at(1).isAny("temp", "temporary") {
		return false
	}
	if s.at(0).isAny("temp", "temporary") && s.at(1).identifier() && !s.at(1).is("from") { // otherwise that is the table's name
		return false
	}
	for len(s) > 0 && s[0].isAny("table", "if", "not", "exists") {
		s = s[1:]
	}
	return !s.at(0).identifier() || s[0].text != "pg_temp" || !s.at(1).is(".")
}
