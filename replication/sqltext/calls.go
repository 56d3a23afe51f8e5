package sqltext

import (
	"strings"
	"unicode/utf8"
)

// call is a name before a parenthesis.
type call struct {
	relation        // has the name and its schema
	first    int    // the index at which these begin
	rest     tokens // from the first argument on
}

// callAt returns the call whose name is at an index, if there is one.
func (ts tokens) callAt(i int) (call, bool) {
	if !ts[i].isCalled(ts.at(i + 1)) {
		return call{}, false
	}
	c := call{name: ts[i].text, first: i, rest: ts[i+2:]}
	if ts.at(i - 1).is(".") {
		c.schema, c.first = ts.at(i-2).text, i-2
	}
	return c, true
}

func (t token) isCalled(next token) bool { return t.identifier() && next.is("(") }

// runsArgument reports whether a built-in function may run a string as a query.
func runsArgument(function string) bool {
	return isOneOf(function, "query_to_xml", "query_to_xml_and_xmlschema", "ts_stat", "ts_rewrite")
}

// query returns the argument that a call runs as a query, if it runs one.
func (c call) query() (_ tokens, runs bool) {
	switch {
	case !runsArgument(c.name):
		return nil, false
	case c.name != "ts_rewrite":
		return c.rest.argument(0), true
	case c.rest.argument(2) == nil: // only the form with two arguments runs the second
		return c.rest.argument(1), true
	}
	return nil, false
}

// eachName calls f with the names of Analysis.EachCall that stand outside the string constants of a text, and reports whether
// the text may run such a constant. Most requests get here, and so it keeps no tokens.
func eachName(text, language string, backslashes bool, f func(Name)) (runs bool) {
	var schema, before token
	var writes targets
	for t := nextToken(text, 0, backslashes); t.kind != none; {
		next := nextToken(text, t.end, backslashes)
		writes.see(t, next, f)
		if t.identifier() {
			called := t.isCalled(next)
			t.emit(called || before.is("."), f)
			runs = runs || called && runsArgument(t.text) || language != "" && isOneOf(t.text, "execute") ||
				isOneOf(t.text, "do") && (next.kind == literal || isOneOf(next.text, "language"))
			if t.changesSchema(before, language) || called && before.is(".") && isOneOf(schema.text, "quorate") { // no survey reads Quorate's routines
				f(SchemaChange)
			}
		}
		schema, before, t = before, t, next
	}
	return runs
}

// changesSchema reports whether a word, in any case, makes its statement one that fires event triggers.
func (t token) changesSchema(before token, language string) bool {
	if before.kind == none || before.is(";") || language != "" && isOneOf(before.text, "begin", "then", "else", "loop") {
		return beginsSchemaChange(t.text)
	}
	return isOneOf(t.text, "into") && language != "plpgsql" && !isOneOf(before.text, "insert", "merge")
}

func beginsSchemaChange(word string) bool {
	return isOneOf(word, "alter", "comment", "create", "drop", "grant", "import", "refresh", "reindex", "revoke", "security")
}

// emit gives f what an identifier stands for.
func (t token) emit(called bool, f func(Name)) {
	if n := asciiPrefix(t.text); n < len(t.text) {
		f(NonASCII)
		if called && n > identifierMax-utf8.UTFMax { // the server's encoding may leave no room for the next character
			f(digestOf(t.text[:n], t.kind == keyword))
		}
	}
	switch {
	case called && t.escaped:
		f(AnyName)
	case called:
		f(digestOf(t.text, t.kind == keyword))
	}
}

// eachMention takes a string that may run, or a body in a foreign language. Any word in it may become the name in a call.
func (p piece) eachMention(f func(Name)) {
	token{kind: quoted, text: p.text}.emit(true, f) // format may quote all of it
	for word := range strings.FieldsFuncSeq(p.text, func(r rune) bool { return r < utf8.RuneSelf && !isStart(byte(r)) && !isDigit(byte(r)) }) {
		token{kind: keyword, text: word}.emit(true, f)
		token{kind: quoted, text: word}.emit(true, f)
		if beginsWrite(word) { // the table's name may come from anywhere
			f(AnyTarget)
		} else if beginsSchemaChange(word) || isOneOf(word, "quorate") {
			f(SchemaChange)
		}
	}
	for _, t := range p.tokens {
		if t.identifier() {
			t.emit(true, f)
		}
	}
}

// beginsWrite reports whether a word, in any case, may begin a command that fires triggers.
func beginsWrite(word string) bool {
	return isOneOf(word, "insert", "update", "delete", "merge", "copy", "truncate")
}

// targets finds the tables that a text writes to, token by token. It also finds words that are none, as in FOR UPDATE OF.
type targets struct {
	expected  bool // a table's name follows, perhaps behind its schema
	truncates bool // all names up to the end of the statement count
}

// see takes a token and the next one, whose keywords may have any case.
func (w *targets) see(t, next token, f func(Name)) {
	word := ""
	if t.kind == keyword {
		word = t.text
	}
	switch {
	case !t.identifier():
		w.expected, w.truncates = w.expected && (t.is(".") || t.is("(")), w.truncates && !t.is(";")
	case w.truncates && isOneOf(word, "cascade"):
		f(AnyTarget)
	case w.expected || w.truncates:
		t.emit(true, func(name Name) {
			if name != AnyName && name != NonASCII {
				name ^= targetBit
			}
			f(name)
		})
		w.expected = next.is(".") || t.escaped || isOneOf(word, "into", "from", "only", "binary")
	}
	if beginsWrite(word) {
		w.expected, w.truncates = true, w.truncates || isOneOf(word, "truncate")
	}
}
