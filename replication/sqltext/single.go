package sqltext

import (
	"bytes"
	"slices"
	"strings"
)

// Access is what the text of a statement says about its use of rows.
type Access uint8

// The kinds of access.
const (
	// NoRows is that of any other command.
	NoRows Access = iota
	// ReadsRows is that of a query. A function that it calls may write.
	ReadsRows
	// WritesRows is that of INSERT, UPDATE, DELETE and MERGE, also within WITH.
	WritesRows
)

// AccessOf returns that of the first statement of a text. It needs no lexer, and so takes any of these words
// after WITH for a command.
func AccessOf(text []byte) Access {
	switch first := firstWord(text); {
	case changesRows(first):
		return WritesRows
	case isWord(first, "with"):
		access := ReadsRows
		EachWord(text, func(word []byte, _ int) {
			if changesRows(word) {
				access = WritesRows
			}
		})
		return access
	case isWord(first, "select"), isWord(first, "values"), isWord(first, "table"):
		return ReadsRows
	}
	return NoRows
}

func changesRows(word []byte) bool {
	return isWord(word, "insert") || isWord(word, "update") || isWord(word, "delete") || isWord(word, "merge")
}

func isWord(word []byte, lower string) bool {
	return len(word) == len(lower) && bytes.EqualFold(word, []byte(lower))
}

// firstWord skips spaces, comments and parentheses.
func firstWord(text []byte) []byte {
	for len(text) > 0 {
		switch {
		case isSpace(text[0]), text[0] == '(':
			text = text[1:]
		case bytes.HasPrefix(text, []byte("--")):
			text = text[lineLength(string(text)):]
		case bytes.HasPrefix(text, []byte("/*")):
			text = text[commentLength(string(text)):]
		default:
			n := 0
			for n < len(text) && isStart(text[n]) {
				n++
			}
			return text[:n]
		}
	}
	return nil
}

// IsSingle reports whether a query string is at most one statement and has no parameter, whatever the session's
// settings are. A Parse message then reads it as a Query does.
func IsSingle(text []byte) bool {
	if !bytes.ContainsAny(bytes.TrimRight(text, "; \t\r\n"), ";$") {
		return true
	}
	for i := 1; i < len(text); i++ {
		if text[i] == '\\' && text[i-1] >= 0x80 { // in encodings such as SJIS the two may be one character
			return false
		}
	}
	single := func(ts tokens) bool {
		return len(ts.statements()) <= 1 && !slices.ContainsFunc(ts, func(t token) bool { return t.is("$") })
	}
	s := string(text)
	return single(lex(s, false)) && (!strings.Contains(s, `\`) || single(lex(s, true)))
}

// Mentions reports whether a text has a part of a name, in any case. The part is in lower case, and has an underscore.
func Mentions(text []byte, part string) bool {
	before := strings.IndexByte(part, '_')
	for at := 0; ; at++ {
		n := bytes.IndexByte(text[at:], '_')
		if n < 0 {
			return false
		}
		if at += n; at >= before && isWord(text[at-before:min(len(text), at-before+len(part))], part) {
			return true
		}
	}
}
