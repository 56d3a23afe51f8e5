package sqltext

import (
	"slices"
	"strings"
)

// ChangesRoles reports whether a text has a statement that changes roles, a database or an event
// trigger. No event trigger fires for these. What routines and DO blocks run does not count.
func ChangesRoles(text string) bool {
	changes := func(backslashes bool) bool {
		return slices.ContainsFunc(lex(text, backslashes).statements(), tokens.changesRoles)
	}
	return changes(false) || strings.Contains(text, `\`) && changes(true)
}

func (s tokens) changesRoles() bool {
	object := s[1:]
	switch verb := s[0]; {
	case verb.is("reassign"):
		return true
	case verb.is("create"), verb.is("drop"):
		return object.namesRole() || object.at(0).is("event")
	case verb.is("alter"):
		return object.namesRole() || object.at(0).is("event") || object.at(0).is("database")
	case verb.is("grant"), verb.is("revoke"), verb.is("comment"), verb.is("security"):
		on := slices.IndexFunc(s, func(t token) bool { return t.is("on") })
		if on < 0 {
			return true // a membership
		}
		// A table may have such a word as its name, and then no other name follows.
		kind, name := s.at(on+1), s.at(on+2)
		return (kind.is("role") || kind.is("database") || kind.is("parameter") || kind.is("event")) && name.identifier() && !name.is("to") && !name.is("from")
	}
	return false
}

func (s tokens) namesRole() bool {
	mapping := s.at(1).is("mapping") && (s.at(2).is("for") || s.at(2).is("if"))
	return s.at(0).is("role") || s.at(0).is("group") || s.at(0).is("user") && !mapping
}
