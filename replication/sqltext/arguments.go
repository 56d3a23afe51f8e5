package sqltext

import (
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// RoutineRunsArgument reports whether an argument of a routine in PL/pgSQL may become a part of a command that the routine
// runs, other than as a quoted value or the quoted name of a table. Its caller can then have it do anything. text has the
// names of the arguments that can hold SQL, a semicolon, and the body.
func RoutineRunsArgument(text string) bool {
	arguments, body := splitRoutine(text)
	return len(arguments) > 0 && carriersOf(arguments).flow(body.clauses(), func(tokens) bool { return true })
}

// splitRoutine takes the text of RoutineRunsArgument.
func splitRoutine(text string) (arguments, body tokens) {
	ts := lex(text, false)
	head := slices.IndexFunc(ts, func(t token) bool { return t.is(";") })
	return ts[:max(0, head)], ts[head+1:]
}

// flow follows the carriers through the assignments of a body, and reports whether one reaches a command that counts.
func (c carriers) flow(clauses []tokens, counts func(executed tokens) bool) bool {
	for known := -1; known < len(c.names); { // a loop may use a variable above its assignment
		known = len(c.names)
		for _, clause := range clauses {
			if executed := clause.executed(); c.reach(executed) && counts(executed) {
				return true
			}
			if c.reach(clause) {
				for _, name := range clause.assigned() {
					c.names[name] = !c.harmless[name]
				}
			}
		}
	}
	return false
}

// clauses splits a body into its declarations, its simple statements, and the heads of its conditions and loops.
func (ts tokens) clauses() (all []tokens) {
	from, cases := 0, 0 // cases counts the open CASE expressions
	for i, t := range ts {
		switch {
		case t.is(";"), cases == 0 && t.isAny("declare", "begin", "then", "else", "loop"):
			all, from, cases = append(all, ts[from:i]), i+1, 0
		case t.is("case") && i > from:
			cases++
		case t.is("end") && cases > 0:
			cases--
		}
	}
	return append(all, ts[from:])
}

// executed returns the expression whose value a clause runs; nil: it runs none.
func (ts tokens) executed() tokens {
	from := slices.IndexFunc(ts, func(t token) bool { return t.is("execute") })
	if from < 0 || ts[0].isAny("grant", "revoke", "create") {
		return nil
	}
	for i := from; i < len(ts); i++ {
		if ts[i].is("(") {
			i = ts.closing(i)
		} else if ts[i].isAny("into", "using") {
			return ts[from+1 : i]
		}
	}
	return ts[from+1:]
}

// closing returns the index of the parenthesis that closes the one at an index, or the last index.
func (ts tokens) closing(open int) int {
	for i, depth := open, 0; i < len(ts); i++ {
		if ts[i].is("(") {
			depth++
		} else if ts[i].is(")") {
			if depth--; depth == 0 {
				return i
			}
		}
	}
	return len(ts) - 1
}

// assigned returns the variables to which a clause may give a value, and some other words.
func (ts tokens) assigned() (names []string) {
	listed := !ts.at(0).isAny("select", "with", "execute", "if", "case", "when") // these occur beside commands too
	for i, t := range ts {
		if t.identifier() && (listed || ts[0].is("call")) {
			names = append(names, t.text)
		}
		listed = t.isAny("into", "strict", "for", "foreach", "open") || listed && (t.is(",") || ts.at(i+1).is(","))
	}
	return names
}

// carriers are what may hold a text that the body of a routine does not show.
type carriers struct {
	names    map[string]bool // of the arguments, and of the variables that may have got a part of a carrier
	data     bool            // the results of queries and of functions count too
	harmless map[string]bool // variables whose types cannot hold SQL
}

func carriersOf(arguments tokens) carriers {
	c := carriers{names: map[string]bool{}}
	for _, t := range arguments {
		c.names[t.text] = true
	}
	return c
}

// reach reports whether a carrier may become SQL in the value of an expression. Any argument that is given by its
// number counts.
func (c carriers) reach(ts tokens) bool {
	var before strings.Builder // the constants so far
	for i := 0; i < len(ts); i++ {
		t, call := ts[i], ts.at(i+1).is("(")
		switch {
		case t.kind == literal:
			before.WriteString(t.text)
		case call && t.isAny("quote_literal", "quote_nullable"):
			i = ts.closing(i + 1)
		case call && t.is("quote_ident"):
			if end := ts.closing(i + 1); !ts.at(end+1).is("|") || !namesRoutine(before.String(), ts.at(end+3).text) {
				i = end
			}
		case call && t.is("format"):
			if c.reachFormat(ts[i+2:]) {
				return true
			}
			i = ts.closing(i + 1)
		case c.data && call && t.is("to_char") && ts[i+2:].argument(1).at(0).kind == literal:
			i = ts.closing(i + 1)
		case t.is("$"), t.identifier() && c.names[t.text], c.data && t.fetchesData(call):
			return true
		}
	}
	return false
}

// specifier is one of the function format, with its position and its type.
var specifier = regexp.MustCompile(`%(?:(\d+)\$)?-?\d*(.)`)

// reachFormat is reach for a call of format, from its first argument on.
func (c carriers) reachFormat(ts tokens) bool {
	var arguments []tokens
	for n := 0; ts.argument(n) != nil; n++ {
		arguments = append(arguments, ts.argument(n))
	}
	pattern, constant := ts.argument(0).constant()
	if !constant || ts.argument(1).at(0).is("variadic") {
		return slices.ContainsFunc(arguments, c.reach)
	}
	n := 0
	for _, m := range specifier.FindAllStringSubmatchIndex(pattern, -1) {
		kind := pattern[m[4]:m[5]]
		if kind == "%" {
			continue
		}
		if n++; m[2] >= 0 {
			n, _ = strconv.Atoi(pattern[m[2]:m[3]])
		}
		switch {
		case kind == "*": // a width, which takes an argument too
			return slices.ContainsFunc(arguments, c.reach)
		case kind == "L", kind == "I" && !namesRoutine(pattern[:m[0]], pattern[m[1]:]):
		case n < len(arguments) && c.reach(arguments[n]):
			return true
		}
	}
	return false
}

var (
	opensList   = regexp.MustCompile(`^\s*\(`)
	beforeTable = regexp.MustCompile(`(?is)\b(into|table|exists|references|copy|view|index\b.*\bon)\s+(\S*\.)?$`)
)

// namesRoutine reports whether a name between two pieces of SQL may be that of a routine in a call.
func namesRoutine(before, after string) bool {
	return opensList.MatchString(after) && !beforeTable.MatchString(before)
}
