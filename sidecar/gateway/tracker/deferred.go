package tracker

import (
	"bytes"
	"errors"
	"strings"

	"quorate/sidecar/postgres/pgwire"
)

// A prepared statement may be invalid when its session moves, and valid again when it is used: search_path has
// changed in between, or a table was dropped and is created again. The next server then gets Placeholder under
// its name, so that Close, DEALLOCATE and DISCARD work as before. Before the client's next Bind or Describe of
// that name the gateway sends requests of its own:
//
//  1. Describe the statement. If it is not the placeholder any more, nothing is left to do.
//  2. Parse and describe the text under OwnStatement. An error goes to the client, as the answer to its message.
//  3. If the columns are those that the client expects, replace the placeholder.

const (
	// OwnStatement names the statement and the portal that the gateway uses in a client's session. The
	// unnamed ones are the client's.
	OwnStatement = "quorate gateway"
	// Placeholder stands for a deferred statement. It fails if it runs, as it would by EXECUTE.
	Placeholder = `SELECT pg_catalog.current_setting('leader changed: prepare this statement again') AS "quorate deferred"`

	// lookAheadMax is how much of a message is awaited for the names in it.
	lookAheadMax = 1 << 10
)

// placeholderColumns describes one column of type text.
var placeholderColumns = columnsDigest([]byte("\x00\x01quorate deferred\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x19\xff\xff\xff\xff\xff\xff\x00\x00"), true)

// ErrOtherColumns says that a deferred statement would return values which the client misreads.
var ErrOtherColumns = errors.New("a statement that it has prepared has other result columns now")

type deferredStep int

const (
	notBegun deferredStep = iota
	describing
	parsing
)

type deferred struct {
	step     deferredStep
	last     uint64 // the number of the last request of that step
	answered bool   // the server has described a statement in that step,
	columns  uint64 // with these
	checked  bool   // the client's next message may pass
}

// CanDefer reports whether the tracker would notice that the columns of a statement have changed.
func (t *Tracker) CanDefer(name string) bool {
	if s := t.named(name); s != nil && s.described {
		return s.columns != 0
	}
	return t.table.Complete()
}

// Defer names all statements that have, or will have, a placeholder. Each comes with the body of its Parse
// message after the name, or with nil if it was deferred before.
func (t *Tracker) Defer(statements map[string][]byte) {
	for _, s := range t.table.All() {
		if _, stays := statements[s.Name]; s.deferred != nil && !stays {
			t.setDeferred(s, nil)
		}
	}
	for name, body := range statements {
		switch s := t.named(name); {
		case body == nil:
		case s == nil || s.bySQL:
			t.setDeferred(t.adopt(name, body), body)
		default:
			t.setDeferred(s, body)
		}
	}
}

// setDeferred takes nil for a statement that has no placeholder any more.
func (t *Tracker) setDeferred(s *statement, body []byte) {
	s.deferred, s.traits = body, s.traits&^isDeferred
	s.mark(isDeferred, body != nil)
	t.put(s)
}

// hasDeferred reports whether any statement is deferred.
func (t *Tracker) hasDeferred() bool { return t.table.Listed()&isDeferred != 0 }

// UsesDeferred reports whether b, which the client sends next, begins a message that may need a deferred
// statement. Then Reprepare says what the server gets instead.
func (t *Tracker) UsesDeferred(b []byte) bool {
	begun := t.deferred.step != notBegun // the server may have confirmed an earlier Close of the statement since
	if !begun && !t.hasDeferred() || t.deferred.checked || !t.up.between() {
		return false
	}
	name, known := statementUsed(b)
	s := t.named(name)
	return !known || name != "" && (begun || s != nil && s.deferred != nil)
}

// statementUsed returns the statement of the Bind or Describe with which b begins; false: b is too short.
func statementUsed(b []byte) (name string, known bool) {
	if len(b) == 0 || b[0] != bind && b[0] != describe {
		return "", true
	}
	if len(b) <= headerBytes {
		return "", false
	}
	size := int64(pgwire.MessageBytes(b))
	names := b[headerBytes+1:]
	if b[0] == bind {
		_, names, _ = bytes.Cut(b[headerBytes:], []byte{0})
	} else if b[headerBytes] != 'S' {
		return "", true
	}
	statement, _, whole := bytes.Cut(names, []byte{0})
	if !whole {
		return "", int64(len(b)) >= min(size, lookAheadMax)
	}
	return string(statement), true
}

// Repreparing reports whether the server has yet to answer what Reprepare has returned.
func (t *Tracker) Repreparing() bool {
	q := &t.requests
	head := q.head()
	return t.deferred.step != notBegun && head.kind != 0 && head.number <= t.deferred.last && !q.unmatched && !q.copying && (!q.skipping || q.maybeSynced == 0)
}

// Reprepare takes the next step for b, of which UsesDeferred is true. It returns what the server is to get.
// When Repreparing is false the caller offers b again; with more of the client's bytes if short is set.
func (t *Tracker) Reprepare(b []byte) (own []byte, short bool, err error) {
	name, known := statementUsed(b)
	if !known {
		return nil, true, nil
	}
	d, s := &t.deferred, t.named(name)
	step, answered := d.step, d.answered
	d.step, d.answered, t.open.spilt = notBegun, false, true
	send := func(kind byte, body ...string) {
		if t.requests.push(kind) != 0 {
			t.requests.last().own = true
		}
		own, d.last = append(own, pgwire.Frame(kind, []byte(strings.Join(body, "")))...), t.requests.sent
	}
	prepare := func(as string) {
		send(closeObject, "S", as, "\x00")
		send(parse, as, "\x00", string(s.deferred))
	}
	switch {
	case s == nil || s.deferred == nil:
	case step == notBegun && !t.requests.copying:
		d.step = describing
		send(describe, "S", name, "\x00")
	case !answered: // the server skips the client's message too
	case step == describing && d.columns != placeholderColumns:
		t.setDeferred(s, nil)
	case step == describing:
		d.step = parsing
		prepare(OwnStatement)
		send(describe, "S", OwnStatement, "\x00")
		send(closeObject, "S", OwnStatement, "\x00")
	case !t.CanDefer(name) || s.described && d.columns != s.columns:
		return nil, false, ErrOtherColumns
	default:
		prepare(name)
		t.setDeferred(s, nil)
	}
	if d.checked = d.step == notBegun; !d.checked {
		send(flush)
	}
	return own, false, nil
}

// ownAnswer takes a message of the server, and reports whether it answers a request of Reprepare.
func (t *Tracker) ownAnswer(kind byte, body []byte, whole bool) bool {
	if !t.requests.head().own {
		return false
	}
	switch kind {
	case rowDescription, noData:
		t.deferred.answered, t.deferred.columns = true, columnsDigest(body, whole)
	case parseComplete, closeComplete, parameterDescription:
	default:
		return false
	}
	t.requests.answer(kind)
	return true
}
