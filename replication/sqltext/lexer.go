package sqltext

import (
	"slices"
	"strconv"
	"strings"
)

// identifierMax is the length in bytes to which PostgreSQL truncates identifiers.
const identifierMax = 63

type kind uint8

const (
	none    kind = iota
	keyword      // or an identifier without quotes, in lower case
	quoted       // an identifier in quotes, without them
	literal      // a string constant, as its value
	symbol       // any other character
)

type token struct {
	kind       kind
	escaped    bool  // written as U&: text is not its value
	span       int32 // of an opening bracket: the distance to the token that closes it, or to the end
	text       string
	start, end int
}

func isSpace(c byte) bool { return c == ' ' || c >= '\t' && c <= '\r' }
func isDigit(c byte) bool { return c >= '0' && c <= '9' }
func isStart(c byte) bool { return c|0x20 >= 'a' && c|0x20 <= 'z' || c == '_' || c >= 0x80 }

// lex splits a text. backslashes says that they escape in ordinary string constants. A quote or
// comment that is not closed ends with the text.
func lex(text string, backslashes bool) (ts tokens) {
	lower, open := Lower(text), make([]int, 0, 16)
	for t := nextToken(text, 0, backslashes); t.kind != none; t = nextToken(text, t.end, backslashes) {
		switch {
		case t.kind == keyword:
			t.text = lower[t.start:t.end]
		case t.is("(") || t.is("["):
			t.span, open = int32(len(text)), append(open, len(ts))
		case len(open) > 0 && (t.is(")") || t.is("]")):
			last := open[len(open)-1]
			ts[last].span, open = int32(len(ts)-last), open[:len(open)-1]
		}
		if len(ts) == cap(ts) { // append would copy a long text's tokens more often
			ts = slices.Grow(ts, max(16, len(ts)))
		}
		ts = append(ts, t)
	}
	return ts
}

// nextToken returns the first token from an index on, or the zero token. It leaves the case of a keyword as
// it is, so that most tokens need no memory.
func nextToken(text string, i int, backslashes bool) token {
	for i < len(text) {
		t, c, rest := token{start: i}, text[i], text[i:]
		if len(rest) > 2 && c|0x20 == 'u' && rest[1] == '&' && (rest[2] == '"' || rest[2] == '\'') {
			t.escaped, i, c = true, i+2, rest[2]
		}
		switch {
		case isSpace(c):
			i++
			continue
		case strings.HasPrefix(rest, "--"):
			i += lineLength(rest)
			continue
		case strings.HasPrefix(rest, "/*"):
			i += commentLength(rest)
			continue
		case c == '"':
			t.kind = quoted
			t.text, i = unquote(text, i, false)
		case c == '\'':
			t.kind = literal
			t.text, i = unquote(text, i, backslashes)
		case c|0x20 == 'e' && len(rest) > 1 && rest[1] == '\'':
			t.kind = literal
			t.text, i = unquote(text, i+1, true)
		case c == '$' && dollarTag(rest) != "":
			tag := dollarTag(rest)
			t.kind = literal
			t.text, _, _ = strings.Cut(rest[len(tag):], tag)
			i = min(len(text), i+len(t.text)+2*len(tag))
		case isStart(c):
			for i++; i < len(text) && (isStart(text[i]) || isDigit(text[i]) || text[i] == '$'); i++ {
			}
			t.kind, t.text = keyword, text[t.start:i]
		default:
			t.kind, t.text, i = symbol, rest[:1], i+1
		}
		t.end = i
		return t
	}
	return token{}
}

// Lower folds ASCII only, as PostgreSQL does: other bytes may be of any encoding.
func Lower(s string) string {
	b := []byte(s)
	for i, c := range b {
		if c >= 'A' && c <= 'Z' {
			b[i] = c | 0x20
		}
	}
	return string(b)
}

func lineLength(s string) int {
	if n := strings.IndexAny(s, "\r\n"); n >= 0 {
		return n
	}
	return len(s)
}

// commentLength measures a block comment. They nest.
func commentLength(s string) int {
	for i, depth := 0, 0; i+1 < len(s); i++ {
		switch s[i : i+2] {
		case "/*":
			depth, i = depth+1, i+1
		case "*/":
			if depth, i = depth-1, i+1; depth == 0 {
				return i + 1
			}
		}
	}
	return len(s)
}

// dollarTag returns the $tag$ with which s begins, if it does.
func dollarTag(s string) string {
	for i := 1; i < len(s); i++ {
		switch c := s[i]; {
		case c == '$':
			return s[:i+1]
		case !isStart(c) && (i == 1 || !isDigit(c)):
			return ""
		}
	}
	return ""
}

// unquote reads what is quoted from text[i] on, and returns where it ends.
func unquote(text string, i int, backslashes bool) (value string, end int) {
	quote := text[i]
	plain, after, closed := strings.Cut(text[i+1:], text[i:i+1])
	if closed && !strings.HasPrefix(after, text[i:i+1]) && continuation(after) == 0 && !(backslashes && strings.Contains(plain, `\`)) {
		return plain, len(text) - len(after)
	}
	var b []byte
	for i++; i < len(text); i++ {
		switch c := text[i]; {
		case c == '\\' && backslashes && i+1 < len(text):
			decoded, n := unescape(text[i+1:])
			b, i = append(b, decoded...), i+n
		case c != quote:
			b = append(b, c)
		case i+1 < len(text) && text[i+1] == quote:
			b, i = append(b, c), i+1
		default:
			n := continuation(text[i+1:])
			if quote != '\'' || n == 0 {
				return string(b), i + 1
			}
			i += n
		}
	}
	return string(b), len(text)
}

// continuation measures the line break and the quote with which a string constant goes on; 0: it
// does not.
func continuation(s string) int {
	broken := false
	for i := 0; i < len(s); i++ {
		switch {
		case strings.HasPrefix(s[i:], "--"):
			i += lineLength(s[i:]) - 1
		case s[i] == '\'' && broken:
			return i + 1
		case !isSpace(s[i]):
			return 0
		default:
			broken = broken || s[i] == '\n' || s[i] == '\r'
		}
	}
	return 0
}

// unescape decodes what follows a backslash, and returns how long that is.
func unescape(s string) (value string, n int) {
	from, digits, base := 1, 0, 16
	switch c := s[0]; {
	case c == 'x':
		digits = 2
	case c == 'u':
		digits = 4
	case c == 'U':
		digits = 8
	case c >= '0' && c <= '7':
		from, digits, base = 0, 3, 8
	}
	for n = min(len(s), from+digits); n > from; n-- {
		if code, err := strconv.ParseUint(s[from:n], base, 31); err == nil && digits > 3 {
			return string(rune(code)), n
		} else if err == nil {
			return string([]byte{byte(code)}), n
		}
	}
	if i := strings.IndexByte("bfnrtv", s[0]); i >= 0 {
		return "\b\f\n\r\t\v"[i : i+1], 1
	}
	return s[:1], 1
}

// Prepare returns the PREPARE of a name among the statements of a query string; false: there is
// none, or more than one.
func Prepare(text, name string, backslashes bool) (statement string, ok bool) {
	found := 0
	for _, s := range lex(text, backslashes).statements() {
		if is := s.at(1).text; s[0].is("prepare") && is[:min(len(is), identifierMax)] == name {
			statement = text[s[0].start:s[len(s)-1].end]
			found++
		}
	}
	return statement, found == 1
}
