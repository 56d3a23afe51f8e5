package sqltext

import (
	"bytes"
	"slices"
	"strings"
)

// leavesSession reports whether a statement that begins with a word, in lower case, leaves nothing in its
// session by itself. All others are taken to change it, those of future releases too.
func leavesSession(first string) bool {
	switch first {
	case "select", "insert", "update", "delete", "merge", "with", "values", "table", "(", "copy", "call", "execute", "fetch", "move", "truncate",
		"begin", "start", "commit", "end", "rollback", "abort", "savepoint", "release", "lock", "notify", "show":
		return true
	}
	return false
}

// lastingWord reports whether a word, in lower case, names something by which a query changes its session.
func lastingWord(word string) bool {
	if word == "pg_settings" || word == "pg_replication_origin_session_setup" || runsArgument(word) {
		return true
	}
	locks := strings.HasPrefix(word, "pg_advisory_") || strings.HasPrefix(word, "pg_try_advisory_")
	return locks && !strings.Contains(word, "_xact_") || strings.HasSuffix(word, "_replication_slot")
}

// isPlain recognises most texts that have no steps, without the lexer.
func isPlain(text []byte) bool {
	text = bytes.TrimRight(bytes.TrimLeft(text, " \t\r\n"), "; \t\r\n")
	plain, begun, selects := bytes.IndexByte(text, ';') < 0, false, false
	EachWord(text, func(word []byte, end int) {
		var folded [identifierMax]byte
		n := copy(folded[:], word)
		for i, c := range folded[:n] {
			if c >= 'A' && c <= 'Z' {
				folded[i] = c | 0x20
			}
		}
		switch w := string(folded[:n]); {
		case !begun:
			begun, selects = true, w != "insert" && w != "merge"
			plain = plain && end == len(word) && leavesSession(w) && w != "savepoint" && w != "release" && w != "rollback" && w != "execute"
		case w == "set_config", w == "into" && selects, w == "u" && bytes.HasPrefix(text[end:], []byte("&")), n > 6 && lastingWord(w):
			plain = false
		}
	})
	return plain
}

// changesSession reports whether a statement may change something that its session keeps beyond the
// transaction: a setting, a prepared statement, a cursor, a lock or a temporary object. What routines and
// prepared statements that it names do is not included.
func (ts tokens) changesSession() bool {
	if first := ts.at(0); first.is("set") && ts.setsLasting(0) || !first.is("set") && !leavesSession(first.text) {
		return true
	}
	for i, t := range ts {
		if ts.callsLasting(i) || t.is("into") && !ts.at(i-1).isAny("insert", "merge") {
			return true
		}
	}
	return false
}

// setsLasting reports whether the command SET at an index outlasts its transaction.
func (ts tokens) setsLasting(i int) bool {
	return !ts.at(i+1).isAny("local", "transaction", "constraints") || ts.at(i+2).isAny(".", "=", "to")
}

// callsLasting reports whether the token at an index names a built-in function or view by which a session changes.
func (ts tokens) callsLasting(i int) bool {
	t := ts[i]
	return t.identifier() && (t.escaped || lastingWord(t.text) || t.text == "set_config" && !ts.lastArgumentIsTrue(i+1))
}

// lastArgumentIsTrue takes the index of a call's parenthesis.
func (ts tokens) lastArgumentIsTrue(open int) bool {
	for i, depth := open, 0; i < len(ts) && ts[open].is("("); i++ {
		if ts[i].is("(") {
			depth++
		} else if ts[i].is(")") {
			if depth--; depth == 0 {
				return ts[i-1].is("true") && ts[i-2].is(",")
			}
		}
	}
	return false
}

// RoutineMayChangeSession reports whether the body of a routine may leave something in its session. Languages
// other than SQL and PL/pgSQL have variables that last as long as the session.
func RoutineMayChangeSession(language, body string) bool {
	if language != "sql" && language != "plpgsql" {
		return true
	}
	return Routine(language, body).Lasting || bodyChanges(body, nestingMax, true)
}

// nestingMax is how deep string constants within string constants are read.
const nestingMax = 3

// bodyChanges also reads the string constants of a body that runs SQL from text. first says that the text may be
// the beginning of a command.
func bodyChanges(body string, depth int, first bool) bool {
	ts := lex(body, false)
	dynamic := false
	for i, t := range ts {
		dynamic = dynamic || t.runsConstants(ts.at(i+1), true)
	}
	for i, t := range ts {
		before := ts.at(i - 1)
		begins := i == 0 && first || before.isAny(";", "begin", "atomic", "then", "else", "loop")
		switch {
		case t.kind == literal:
			if dynamic && (depth == 0 || bodyChanges(t.text, depth-1, ts.mayBeginCommand(i))) {
				return true
			}
		case ts.callsLasting(i),
			begins && t.is("set") && ts.setsLasting(i),
			begins && t.isAny("reset", "discard", "prepare", "deallocate", "listen", "unlisten", "load") && !ts.at(i+1).isAny(":", "="),
			t.is("hold") && before.is("with"),
			t.isAny("temp", "temporary") && (before.isAny("create", "replace", "local", "global") || before.is("into") && ts.at(i+1).identifier() && !ts.at(i+1).is("from")),
			t.isAny("temp", "temporary") && ts.at(i+1).isAny("table", "view", "sequence"),
			t.identifier() && t.text == "pg_temp" && (ts.at(i+1).is(".") || before.is("=")),
			depth < nestingMax && ts.callsComputed(i):
			return true
		}
	}
	return false
}

// runsArgument reports whether a built-in function runs a string as a query.
func runsArgument(function string) bool {
	return function == "query_to_xml" || function == "query_to_xml_and_xmlschema" || function == "ts_stat" || function == "ts_rewrite"
}

// mayBeginCommand reports whether the string constant at an index may be run as the beginning of a command: it
// follows EXECUTE, is assigned to a variable that does, or is added to a piece that has ended a statement. Where a
// command begins in any other way, commandIs is false.
func (ts tokens) mayBeginCommand(i int) bool {
	j := i - 1
	for ts.at(j).isAny("(", "format", "concat", "pg_catalog", ".") {
		j--
	}
	switch before := ts.at(j); {
	case before.is("execute"):
		return true
	case before.is("="):
		return slices.ContainsFunc(ts[max(0, j-3):j], ts.executes) // as in q text :=
	case !before.isAny("|", ","):
		return false
	}
	for _, t := range slices.Backward(ts[:j]) {
		if t.kind == literal && strings.TrimSpace(t.text) != "" {
			last := strings.LastIndexByte(t.text, ';')
			rest := strings.TrimSpace(t.text[last+1:])
			return last >= 0 && (rest == "" || rest[0] == '%')
		}
	}
	return false
}

// executes reports whether EXECUTE runs a variable.
func (ts tokens) executes(variable token) bool {
	for i, t := range ts {
		if next := ts.at(i + 1); t.is("execute") && next.identifier() && variable.identifier() && next.text == variable.text {
			return true
		}
	}
	return false
}

// PreparesChange reports whether a query string has a PREPARE whose statement may change the session.
func PreparesChange(text string) bool {
	for _, backslashes := range []bool{false, true} {
		for _, s := range lex(text, backslashes).statements() {
			as := slices.IndexFunc(s, func(t token) bool { return t.is("as") })
			if s[0].is("prepare") && s[as+1:].changesSession() {
				return true
			}
		}
	}
	return false
}

// callsComputed reports whether the token at an index, in a string that is run, is the parenthesis of a call
// whose name is filled in by format, or of an empty argument list that is appended to a name.
func (ts tokens) callsComputed(i int) bool {
	if !ts[i].is("(") {
		return false
	}
	name := i
	for ts.at(name-2).is("%") && ts.at(name-1).isAny("i", "s") {
		if name -= 2; !ts.at(name - 1).is(".") {
			return ts.at(name-1).isAny("select", "call", "perform", "from", ",")
		}
		name--
	}
	return i == 0 && ts.at(1).isAny(")", "$")
}
