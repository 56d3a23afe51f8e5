package sqltext

import "strings"

// targetBit tells the digest of a table that is written from that of a routine with the same name.
const targetBit Name = 1 << 63

// TargetOf returns what EachCall gives for a write to a table, by its name in the catalog. utf8 is Calls.UTF8.
func TargetOf(table string, utf8 bool) Name {
	if !utf8 && !IsASCII(table) {
		return NonASCII
	}
	return NameOf(table) ^ targetBit
}

// BeginsWrite reports whether a word, in any case, may begin a command that fires triggers.
func BeginsWrite(word string) bool {
	return isOneOf(word, "insert", "update", "delete", "merge", "copy", "truncate")
}

func isOneOf(word string, all ...string) bool {
	for _, one := range all {
		if len(word) == len(one) && strings.EqualFold(word, one) {
			return true
		}
	}
	return false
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
	if BeginsWrite(word) {
		w.expected, w.truncates = true, w.truncates || isOneOf(word, "truncate")
	}
}
