package sqltext

import (
	"maps"
	"strings"
	"unicode/utf8"
)

// Name is the digest of a routine's name, without its schema. Of a million names, two have the same with a chance
// of 3 in 10⁸, and then a session counts as having called both.
type Name uint64

const (
	// AnyName stands for a name that cannot be read.
	AnyName Name = iota
	// NonASCII accompanies each identifier with other characters than ASCII. Its bytes are those of the
	// catalog only if client and server both use UTF-8.
	NonASCII
	// AnyTarget stands for a write to a table that the text does not name.
	AnyTarget
	// SchemaChange stands for a command that may fire an event trigger.
	SchemaChange
)

// NameOf returns the digest of a name as the catalog has it.
func NameOf(name string) Name { return digestOf(name, false) }

// digestOf truncates an identifier as PostgreSQL does, at the boundary of a character.
func digestOf(identifier string, fold bool) Name {
	n := min(len(identifier), identifierMax)
	for n > 0 && n < len(identifier) && !utf8.RuneStart(identifier[n]) {
		n--
	}
	h := Name(14695981039346656037) // FNV-1a
	for i := range n {
		c := identifier[i]
		if fold && c >= 'A' && c <= 'Z' {
			c |= 0x20
		}
		h = (h ^ Name(c)) * 1099511628211
	}
	return h
}

// IsASCII reports whether a text is the same in all encodings.
func IsASCII(text string) bool { return asciiPrefix(text) == len(text) }

func asciiPrefix(text string) (n int) {
	for n < len(text) && text[n] < utf8.RuneSelf {
		n++
	}
	return n
}

// EachCall calls f with each name by which a client's text may call a routine: the identifiers before a parenthesis,
// and those after a dot, because row.f calls f. String constants count only if the text runs them, as DO does.
// A write may call a trigger, so f also gets TargetOf each table that the text may write to.
func EachCall(text string, f func(Name)) {
	eachCall(text, false, false, 0, f)
	if strings.Contains(text, `\`) {
		eachCall(text, true, false, 0, f)
	}
}

// EachCallInRoutine is EachCall for the body of a routine.
func EachCallInRoutine(language, body string, f func(Name)) {
	if language != "sql" && language != "plpgsql" { // its quotes and comments are not known here
		eachMention(body, 0, f)
		return
	}
	eachCall(body, false, true, 0, f)
	if strings.Contains(body, `\`) {
		eachCall(body, true, true, 0, f)
	}
}

func eachCall(text string, backslashes, procedural bool, depth int, f func(Name)) {
	var before token
	var writes targets
	runs := false
	for t := nextToken(text, 0, backslashes); t.kind != none; {
		next := nextToken(text, t.end, backslashes)
		writes.see(t, next, f)
		if t.identifier() {
			t.emit(next.is("(") || before.is("."), f)
			runs = runs || t.runsConstants(next, procedural)
		}
		before, t = t, next
	}
	if !runs {
		return
	}
	for _, t := range lex(text, backslashes) {
		if t.kind == literal && t.escaped {
			f(AnyName)
		} else if t.kind == literal {
			eachMention(t.text, depth+1, f)
		}
	}
}

// runsConstants reports whether a token, in any case, runs a string as SQL. In PL/pgSQL, EXECUTE does.
func (t token) runsConstants(next token, procedural bool) bool {
	switch {
	case !t.identifier():
		return false
	case strings.EqualFold(t.text, "do"):
		return next.kind == literal || strings.EqualFold(next.text, "language")
	case next.is("(") && len(t.text) > 3 && (t.text[2] == '_' || t.text[0]|0x20 == 'q') && runsArgument(Lower(t.text)):
		return true
	}
	return procedural && strings.EqualFold(t.text, "execute")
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

// eachMention takes a piece of dynamic SQL, in which any word may become the name in a call.
func eachMention(text string, depth int, f func(Name)) {
	if depth > depthMax {
		f(AnyName)
		return
	}
	token{kind: quoted, text: text}.emit(true, f) // format may quote all of it
	for _, word := range strings.FieldsFunc(text, func(r rune) bool { return r < utf8.RuneSelf && !isStart(byte(r)) && !isDigit(byte(r)) }) {
		token{kind: keyword, text: word}.emit(true, f)
		token{kind: quoted, text: word}.emit(true, f)
		if BeginsWrite(word) { // the table's name may come from anywhere
			f(AnyTarget)
		}
	}
	for _, t := range lex(text, false) {
		if t.identifier() {
			t.emit(true, f)
		} else if t.kind == literal && strings.ContainsAny(t.text, `"$\`) {
			eachMention(t.text, depth+1, f)
		}
	}
}

// callsMax bounds a set of names, to about 2 MiB.
const callsMax = 1 << 17

// Calls is a set of names. The zero value is empty.
type Calls struct {
	// UTF8 says that all names have come from a client that used UTF-8, as its server did.
	UTF8 bool

	names map[Name]struct{}
	all   bool
}

// Add adds a name. With too many the set has all names, for good.
func (c *Calls) Add(name Name) {
	switch {
	case c.all:
	case name == AnyName || len(c.names) >= callsMax:
		c.names, c.all = nil, true
	case c.names == nil:
		c.names = map[Name]struct{}{name: {}}
	default:
		c.names[name] = struct{}{}
	}
}

// Has reports whether the set has a name of the catalog.
func (c *Calls) Has(name string) bool {
	key := NonASCII
	if c.UTF8 || IsASCII(name) {
		key = NameOf(name)
	}
	return c.has(key)
}

// Writes reports whether the set has a write to a table of the catalog.
func (c *Calls) Writes(table string) bool { return c.has(TargetOf(table, c.UTF8)) || c.has(AnyTarget) }

// ChangesSchema reports whether the set has a command that may fire an event trigger.
func (c *Calls) ChangesSchema() bool { return c.has(SchemaChange) }

func (c *Calls) has(key Name) bool {
	_, has := c.names[key]
	return has || c.all
}

// Len counts the names, unless the set has all.
func (c *Calls) Len() int { return len(c.names) }

// Retain removes the names that another set lacks.
func (c *Calls) Retain(other *Calls) {
	kept := map[Name]struct{}{} // a map does not shrink
	for name := range maps.Keys(c.names) {
		if _, has := other.names[name]; has || other.all || name == NonASCII || name == AnyTarget || name == SchemaChange {
			kept[name] = struct{}{}
		}
	}
	c.names = kept
}
