package sqltext

import (
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// This file follows the strings that EXECUTE runs in PL/pgSQL.

// executedKind is what a body shows of a command that it runs. A lower kind is more doubtful.
type executedKind uint8

const (
	unknownCommand executedKind = iota // not even its first word
	anyCommand                         // it begins with a word that stands in a constant, which is read as a piece of its own
	namingCommand                      // its pieces are also only names, definitions or values, and are not run in the session
)

// runsUnknown reports whether a piece may run a command whose first word it does not show.
func (p piece) runsUnknown() bool {
	if !p.procedural || !p.tokens.has("execute") {
		return false
	}
	variables := p.tokens.commandVariables()
	for s := range p.tokens.split(false) {
		for i, t := range s {
			if t.is("execute") && !s.onlyNames() && s[i+1:].executedKind(variables) == unknownCommand {
				return true
			}
		}
	}
	return false
}

// executedKind takes what follows EXECUTE.
func (ts tokens) executedKind(variables map[string]executedKind) executedKind {
	switch t, kind := ts.at(0), ts.firstCommand(); {
	case t.isAny("function", "procedure"): // of CREATE TRIGGER
		return namingCommand
	case kind == unknownCommand && t.identifier() && !ts.at(1).isAny("(", ".", "["):
		return variables[t.text]
	default:
		return kind
	}
}

// commandVariables returns the most doubtful command that each variable of a body may hold.
func (ts tokens) commandVariables() map[string]executedKind {
	kinds, declared := map[string]executedKind{}, map[string]bool{}
	for i, t := range ts {
		if !t.identifier() {
			continue
		}
		value := ts[i+1:]
		if value.at(0).isAny("text", "varchar") {
			value, declared[t.text] = value[1:], true
		}
		if value.at(0).is(":") {
			value = value[1:]
		}
		switch known, assigned := kinds[t.text]; {
		case ts.at(i-1).isAny("into", "strict", "for", "foreach"):
			kinds[t.text] = unknownCommand
		case !value.at(0).is("=") || value.at(1).identifier() && value[1].text == t.text: // no assignment, or one that appends
		case assigned:
			kinds[t.text] = min(known, value[1:].firstCommand())
		default:
			kinds[t.text] = value[1:].firstCommand()
		}
	}
	maps.DeleteFunc(kinds, func(name string, _ executedKind) bool { return !declared[name] }) // a parameter has a value before it is assigned one
	return kinds
}

// firstCommand returns the kind of command that the value of an expression is, by a whole constant word at its beginning.
func (ts tokens) firstCommand() executedKind {
	i := 0
	for ts.at(i).wrapsCommand() {
		i++
	}
	text := ts.at(i).text
	word := nextToken(text, 0, false)
	mayGoOn := ts.at(i+1).isAny("|", ",") && (word.end == len(text) || text[word.end] == '%')
	switch {
	case ts.at(i).kind != literal || word.kind != keyword || isOneOf(word.text, "do") || mayGoOn:
		return unknownCommand
	case isOneOf(word.text, "alter", "analyze", "cluster", "comment", "create", "drop", "grant", "listen", "lock", "notify", "reassign", "refresh", "reindex",
		"reset", "revoke", "security", "set", "show", "truncate", "unlisten"):
		return namingCommand
	}
	return anyCommand
}

// runsData answers Analysis.RunsData.
func (p piece) runsData(arguments tokens) bool {
	if !p.tokens.has("execute") {
		return false
	}
	c, variables := carriersOf(arguments), p.tokens.commandVariables()
	c.names["new"], c.names["old"] = true, true
	c.data, c.harmless = true, map[string]bool{}
	for clause := range p.parts() {
		c.harmless[clause.harmlessVariable()] = true
	}
	return c.flow(p, func(executed tokens) bool { return executed.executedKind(variables) != namingCommand })
}

// stepsMax bounds how often a body is read for its assignments, and how deep calls of format are followed. Beyond it a carrier
// counts as reaching its command.
const stepsMax = 32

// flow follows the carriers through the assignments of a body, and reports whether one reaches a command that counts.
func (c carriers) flow(p piece, counts func(executed tokens) bool) bool {
	for range stepsMax { // a loop may use a variable above its assignment
		known := len(c.names)
		for clause := range p.parts() {
			if executed := clause.executed(); c.reach(executed) && counts(executed) {
				return true
			}
			if c.reach(clause) {
				for _, name := range clause.assigned() {
					c.names[name] = !c.harmless[name]
				}
			}
		}
		if known == len(c.names) {
			return false
		}
	}
	return true
}

// executed returns the expression whose value a clause runs; nil: it runs none.
func (ts tokens) executed() tokens {
	from := ts.index("execute")
	if from < 0 || ts[0].isAny("grant", "revoke", "create") {
		return nil
	}
	for i := from; i < len(ts); i = ts.closing(i) + 1 {
		if ts[i].isAny("into", "using") {
			return ts[from+1 : i]
		}
	}
	return ts[from+1:]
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
	depth    int             // within calls of format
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
	if c.depth++; c.depth > stepsMax {
		return true
	}
	arguments := ts.arguments()
	pattern, constant := ts.argument(0).constant()
	if !constant || ts.argument(1).at(0).is("variadic") {
		return slices.ContainsFunc(arguments, c.reach)
	}
	n, unquoted := 0, map[int]bool{}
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
		default:
			unquoted[n] = true
		}
	}
	for n := range unquoted {
		if n < len(arguments) && c.reach(arguments[n]) {
			return true
		}
	}
	return false
}

var beforeTable = regexp.MustCompile(`(?is)\b(into|table|exists|references|copy|view|index\b.*\bon)\s+(\S*\.)?$`)

// namesRoutine reports whether a name between two pieces of SQL may be that of a routine in a call.
func namesRoutine(before, after string) bool {
	const headMax = 4 * identifierMax // holds a CREATE INDEX up to the name of its table
	return strings.HasPrefix(strings.TrimLeft(after, " \t\r\n\f"), "(") && !beforeTable.MatchString(before[max(0, len(before)-headMax):])
}

// harmlessVariable returns the variable that a clause declares, if its type cannot hold SQL.
func (ts tokens) harmlessVariable() string {
	kind := ts.at(1)
	if kind.is("constant") {
		kind = ts.at(2)
	}
	if ts.at(0).identifier() && kind.isAny("smallint", "int", "integer", "bigint", "int2", "int4", "int8", "numeric", "real", "float", "double",
		"bool", "boolean",
		"date", "timestamp", "timestamptz", "interval", "uuid", "oid", "regclass", "regtype", "regnamespace") {
		return ts[0].text
	}
	for i := range ts {
		if ts[0].is("for") && ts[i].is(".") && ts.at(i+1).is(".") { // a loop over a range of integers
			return ts.at(1).text
		}
	}
	return ""
}

// fetchesData reports whether a token brings a value that is not made of the pieces beside it. call says that a parenthesis follows.
func (t token) fetchesData(call bool) bool {
	if t.isAny("select", "table", "fetch", "returning", "execute", "call") {
		return true
	}
	return call && t.identifier() && !t.isAny("array_to_string", "btrim", "cast", "char", "coalesce", "concat", "concat_ws", "date_part",
		"date_trunc", "extract",
		"left", "lower", "lpad", "now", "replace", "right", "rpad", "substr", "substring", "trim", "upper", "varchar",
		"and", "case", "else", "in", "not", "or", "then", "when")
}
