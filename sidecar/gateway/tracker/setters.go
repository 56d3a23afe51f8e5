package tracker

import (
	"bytes"
	"encoding/binary"
	"slices"

	"quorate/replication/sqltext"
)

const (
	settersMax = 256
	// statementNameMax is how much of a prepared statement's name PostgreSQL compares.
	statementNameMax = 63
)

// setters are the prepared statements that take the name of a lasting setting as a parameter, each with the
// numbers of these parameters.
type setters struct {
	// named only grows, because a Parse or a Close may fail.
	named   map[string][]int
	unnamed []int // of the last Parse

	hadUnnamed bool
	sameBatch  bool // no Sync has followed that Parse, so a Bind is skipped if it fails
}

func statementKey(name []byte) string { return string(name[:min(len(name), statementNameMax)]) }

// parsed takes a Parse message.
func (u *Usage) parsed(name []byte, parameters []int) {
	switch s := &u.setters; {
	case len(name) == 0:
		s.unnamed, s.hadUnnamed = parameters, s.hadUnnamed || len(parameters) > 0
	case len(parameters) == 0:
	case len(s.named) >= settersMax:
		u.Lasting = true
	default:
		if s.named == nil {
			s.named = map[string][]int{}
		}
		all := slices.Concat(s.named[statementKey(name)], parameters)
		slices.Sort(all)
		s.named[statementKey(name)] = slices.Compact(all)
	}
}

// bindSetter takes a Bind message, from the name of its statement on.
func (t *Tracker) bindSetter(name, message []byte) {
	u := &t.usage
	parameters := u.setters.named[statementKey(name)]
	if len(name) == 0 {
		parameters = u.setters.unnamed
		if u.setters.hadUnnamed && !u.setters.sameBatch && t.unnamed.exists != t.unnamed.number {
			u.Lasting = true // the server may still have an earlier statement
		}
	}
	for _, n := range parameters {
		value, ok := boundValue(message[min(len(message), len(name)+1):], n)
		switch setting := string(value); {
		case !ok || sqltext.IsHidden(setting):
			u.Lasting = true
		case sqltext.IsCustom(setting):
			u.add(sqltext.Effects{Names: []string{sqltext.Lower(setting)}, Sets: true})
		}
	}
}

// boundValue returns parameter n of a Bind message that begins with its format codes. A text is the same in
// both formats. NULL is nil.
func boundValue(b []byte, n int) (value []byte, ok bool) {
	if len(b) < 2 {
		return nil, false
	}
	formats := 2 + 2*int(binary.BigEndian.Uint16(b))
	if len(b) < formats+2 || n > int(binary.BigEndian.Uint16(b[formats:])) {
		return nil, false
	}
	for b = b[formats+2:]; n > 0; n-- {
		if len(b) < 4 {
			return nil, false
		}
		switch length := int(int32(binary.BigEndian.Uint32(b))); {
		case length > len(b)-4:
			return nil, false
		case length < 0:
			value, b = nil, b[4:]
		default:
			value, b = b[4:4+length], b[4+length:]
		}
	}
	return value, true
}

// discardedAll takes the ReadyForQuery after DISCARD ALL, which has reset all settings and dropped all named
// statements. That counts only if the client has sent nothing since, and no unnamed statement is left over.
func (t *Tracker) discardedAll() {
	u := &t.unnamed
	leftOver := u.exists != 0 && (u.exists != u.number || !bytes.HasPrefix(bytes.ToLower(u.parse), []byte("\x00discard all")))
	if !t.Due() && t.up.between() && !leftOver && t.requests.sent <= t.down.discardedBy+1 {
		t.usage.Lasting, t.usage.setters = t.usage.Loads, setters{}
	}
}

// setConfigSearch finds the word set_config in a stream, in any case.
type setConfigSearch struct{ matched int }

func (s *setConfigSearch) in(b []byte) (found bool) {
	const word = "set_config"
	if len(b) > 2*len(word) && bytes.IndexByte(b, '_') < 0 { // only its ends can have a part of the word
		return s.in(b[:len(word)]) || s.in([]byte{0}) || s.in(b[len(b)-len(word):])
	}
	for _, c := range b {
		if c >= 'A' && c <= 'Z' {
			c |= 0x20
		}
		if c != word[s.matched] {
			s.matched = 0 // the first letter occurs only once in the word
		}
		if c == word[s.matched] {
			s.matched++
		}
		if s.matched == len(word) {
			s.matched, found = 0, true
		}
	}
	return found
}
