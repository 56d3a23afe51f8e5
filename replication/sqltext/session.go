package sqltext

import (
	"bytes"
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
	c, _ := ts.callAt(i)
	return t.identifier() && (t.escaped || lastingWord(t.text) || t.text == "set_config" && !c.rest.argument(2).isTrue())
}

// changesSession reports whether a piece of a routine's body may leave something in the session, beyond its Effects.
func (p piece) changesSession() bool {
	ts := p.tokens
	for i, t := range ts {
		before, next := ts.at(i-1), ts.at(i+1)
		begins := i == 0 && p.begins || before.isAny(";", "begin", "atomic", "then", "else", "loop")
		switch temporary := t.isAny("temp", "temporary"); {
		case ts.callsLasting(i),
			begins && t.is("set") && ts.setsLasting(i),
			begins && t.isAny("reset", "discard", "prepare", "deallocate", "listen", "unlisten", "load") && !next.isAny(":", "="),
			t.is("hold") && before.is("with"),
			temporary && (before.isAny("create", "replace", "local", "global") || before.is("into") && next.identifier() && !next.is("from")),
			temporary && next.isAny("table", "view", "sequence"),
			t.identifier() && t.text == "pg_temp" && (next.is(".") || before.is("=")),
			p.depth > 0 && ts.callsComputed(i):
			return true
		}
	}
	return p.unreadable
}

// PreparesChange reports whether a query string has a PREPARE whose statement may change the session.
func PreparesChange(text string) bool {
	for _, backslashes := range []bool{false, true} {
		for _, s := range lex(text, backslashes).statements() {
			if s[0].is("prepare") && s[s.index("as")+1:].changesSession() {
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
