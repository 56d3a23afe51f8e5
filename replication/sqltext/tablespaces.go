package sqltext

import "strings"

// WithoutTablespace returns a statement that uses the database's default tablespace wherever it has named the
// tablespace name, and whether it has named that. usual is the default tablespace, as a quoted identifier.
// The result is empty if the statement moves all relations out of name.
func WithoutTablespace(statement, name, usual string, backslashes bool) (result string, named bool) {
	var out strings.Builder
	ts, copied := lex(statement, backslashes), 0
	for i := 0; i < len(ts); i++ {
		next := ts.at(i + 1)
		if !ts[i].is("tablespace") || !next.identifier() || next.text[:min(len(next.text), identifierMax)] != name {
			continue
		}
		// A partitioned table may not name the default tablespace, so the clause goes where it can.
		from, with := ts[i].start, ""
		switch {
		case ts.at(i-2).is("all") && ts.at(i-1).is("in"):
			return "", true
		case ts.at(i - 1).is("set"):
			with = "TABLESPACE " + usual
		case ts.at(i-2).is("using") && ts.at(i-1).is("index"):
			from = ts[i-2].start
		}
		out.WriteString(statement[copied:from] + with + " ")
		copied, named = next.end, true
		i++
	}
	return out.String() + statement[copied:], named
}
