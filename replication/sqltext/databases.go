package sqltext

import (
	"bytes"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"
)

// DatabaseVerb says what a DatabaseCommand does.
type DatabaseVerb uint8

// The verbs.
const (
	CreateDatabase DatabaseVerb = iota + 1
	DropDatabase
	RenameDatabase
	AlterDatabase   // any other ALTER DATABASE
	CreateByExplain // an EXPLAIN ANALYZE that creates a relation in the session's database; the command has no name
)

// RunsAlone reports whether the server refuses such a command in a transaction block, and commits it at once.
func (v DatabaseVerb) RunsAlone() bool { return v == CreateDatabase || v == DropDatabase }

// DatabaseCommand is a statement that creates, drops, renames or alters a database. Its names are those that the server sees.
type DatabaseCommand struct {
	Verb DatabaseVerb
	Name string

	Template, Tablespace, Encoding string        // of CreateDatabase; empty: the default
	Locale                         LocaleOptions // of CreateDatabase
	Force                          bool          // of DropDatabase
	NewName                        string        // of RenameDatabase
	Access                         AccessOptions // of CreateDatabase and AlterDatabase
}

// AccessOptions are those that keep sessions out of a database. The zero value keeps none out.
type AccessOptions struct {
	Closed  bool // ALLOW_CONNECTIONS false
	Limited bool // CONNECTION LIMIT is Limit
	Limit   int
}

// LocaleOptions are those of CREATE DATABASE that not every server may know. An empty one was not given.
type LocaleOptions struct{ Locale, Collate, Ctype, Provider, ICURules string }

// DatabaseCommands returns those that the server would run for a query string, in their order. Creating or dropping a
// database must be the only statement there. It leaves out names with Unicode escapes, and what routines and DO blocks run.
func DatabaseCommands(text []byte) (all []DatabaseCommand) {
	if !mentionsWord(text, "database", len("data")) && !mentionsWord(text, "explain", len("e")) {
		return nil
	}
	statements := lex(string(text), false).statements()
	for _, s := range statements {
		if c, ok := s.databaseCommand(); ok && (len(statements) == 1 || !c.Verb.RunsAlone()) {
			all = append(all, c)
		} else if s.createsByExplain() {
			all = append(all, DatabaseCommand{Verb: CreateByExplain})
		}
	}
	return all
}

// mentionsWord keeps nearly all texts from the lexer. It looks for the rarest letter of a word in lower case, which has
// some letters before it.
func mentionsWord(text []byte, word string, before int) bool {
	for _, letter := range [...]byte{word[before], word[before] - 'a' + 'A'} {
		for at := before; at < len(text); at++ {
			n := bytes.IndexByte(text[at:], letter)
			if n < 0 {
				break
			}
			if at += n; isWord(text[at-before:min(len(text), at-before+len(word))], word) {
				return true
			}
		}
	}
	return false
}

func (s tokens) isOfDatabase() bool {
	return s.at(1).is("database") && s[0].isAny("create", "alter", "drop")
}

func (s tokens) databaseCommand() (c DatabaseCommand, ok bool) {
	if !s.isOfDatabase() || slices.ContainsFunc(s, func(t token) bool { return t.escaped }) {
		return c, false
	}
	rest := s[2:]
	if s[0].is("drop") && rest.at(0).is("if") && rest.at(1).is("exists") {
		rest = rest[2:]
	}
	if !rest.at(0).identifier() {
		return c, false
	}
	c.Name, rest = DatabaseName(rest[0].text), rest[1:]
	switch {
	case s[0].is("create"):
		c.Verb, c.Access = CreateDatabase, rest.access()
		c.Template, c.Tablespace, c.Encoding = rest.option("template"), rest.option("tablespace"), rest.option("encoding")
		c.Locale = LocaleOptions{rest.option("locale"), rest.option("lc_collate"), rest.option("lc_ctype"), rest.option("locale_provider"), rest.option("icu_rules")}
		return c, true
	case s[0].is("alter") && rest.at(0).is("rename"):
		c.Verb, c.NewName = RenameDatabase, DatabaseName(rest.at(2).text)
		return c, len(rest) == 3 && rest[1].is("to") && rest[2].identifier()
	case s[0].is("alter"):
		if c.Verb = AlterDatabase; !rest.at(0).isAny("set", "reset", "owner") {
			c.Access = rest.access()
		}
		return c, true
	}
	if rest.at(0).is("with") {
		rest = rest[1:]
	}
	c.Verb, c.Force = DropDatabase, rest.at(0).is("(") && rest.at(1).is("force") && rest[len(rest)-1].is(")")
	return c, c.Force || len(rest) == 0
}

func (s tokens) access() (a AccessOptions) {
	allow := strings.ToLower(s.option("allow_connections"))
	a.Closed = slices.Contains([]string{"false", "off", "0"}, allow)
	if limit, err := strconv.Atoi(s.option("connection_limit")); err == nil && limit >= 0 {
		a.Limited, a.Limit = true, limit
	}
	return a
}

// option returns a name or a number among the options of a database. Each has a value, which may look like an option's name.
func (s tokens) option(name string) string {
	i := 0
	if s.at(0).is("with") {
		i++
	}
	for i < len(s) {
		option := s[i]
		if i++; option.is("connection") && s.at(i).is("limit") {
			option.text = "connection_limit"
			i++
		}
		if s.at(i).is("=") {
			i++
		}
		value := s.at(i)
		for i++; value.kind == symbol && i < len(s) && s[i].kind == symbol; i++ { // the sign and the digits of a number
			value.text += s[i].text
		}
		if option.identifier() && option.text == name && !value.is("default") {
			return DatabaseName(value.text)
		}
	}
	return ""
}

// DatabaseName truncates a name as the server does.
func DatabaseName(name string) string {
	if len(name) <= identifierMax {
		return name
	}
	end := identifierMax
	for end > 0 && !utf8.RuneStart(name[end]) {
		end--
	}
	return name[:end]
}
