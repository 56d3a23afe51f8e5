package tracker

import (
	"bytes"

	"quorate/replication/sqltext"
)

// A turn is a pause between two transactions, in which the gateway asks the server for the session's
// channels, or gives the client notifications of other regions. The client's requests wait meanwhile.
// If the turn begins at a ReadyForQuery, the client gets that at its end: so a LISTEN that has returned
// is in force in all regions.

// turn is what the tracker knows for that.
type turn struct {
	Doubts
	commit bool // a COMMIT since the last ReadyForQuery may have changed channels
	wanted bool // the gateway has asked for one
	held   bool // it has one,
	owed   bool // and the client lacks a ReadyForQuery

	always  bool   // any request may change channels
	named   bool   // the client has prepared a statement that outlasts the next one
	doubted uint64 // an unnamed statement may change channels if its request has at most this number

	listens bool            // the session has channels
	muted   map[string]bool // those of which the client gets nothing from this server
}

// Doubts is what a client's statements may have changed since the last turn.
type Doubts struct {
	Channels bool
	Routines bool // which of them run LISTEN
	Late     bool // the client has learned of a commit that may have changed them, and had begun the next transaction
}

// listening is the part of classify that concerns channels.
func (t *Tracker) listening(s *statement, words sqltext.Words) {
	u, routine := &t.turn, false
	if t.options.Listeners != nil {
		listeners := t.options.Listeners()
		routine = listeners != nil && s.analysis.MayUse(listeners)
	}
	defines := words.Creates && (routine || words.NamesListen || words.NamesUnlisten)
	s.mark(listens, routine || words.Listens)
	u.Channels, u.Routines = u.Channels || routine || words.Listens || u.listens && words.Unlistens || defines, u.Routines || defines
	u.always = u.always || routine && words.Prepares
	u.named = u.named || words.Prepares || s.Name != ""
}

// DoubtPrepared says that a routine which the client has named has begun to run LISTEN. So may any
// statement that the client has prepared so far.
func (t *Tracker) DoubtPrepared() {
	u := &t.turn
	u.always, u.doubted = u.always || u.named, t.requests.sent
}

// heard takes a message of the server.
func (u *turn) heard(kind byte, body []byte) {
	switch kind {
	case commandComplete:
		u.Channels = u.Channels || u.always || bytes.HasPrefix(body, []byte("LISTEN")) ||
			u.listens && (bytes.HasPrefix(body, []byte("UNLISTEN")) || bytes.HasPrefix(body, []byte("DISCARD ALL")))
		u.commit = u.commit || u.Channels && bytes.HasPrefix(body, []byte("COMMIT"))
	case readyForQuery:
		u.Late, u.commit = u.Late || u.commit && !bytes.HasPrefix(body, []byte{Idle}), false
	case parameterStatus:
		u.Channels = u.Channels || u.listens && bytes.HasPrefix(body, []byte("client_encoding\x00"))
	}
}

func (t *Tracker) turnDue() bool {
	return t.options.Listeners != nil && (t.turn.Channels || t.turn.wanted)
}

// beginsTurn takes a message that answer has seen, and reports whether a turn begins before it.
func (t *Tracker) beginsTurn(kind byte, body []byte) bool {
	t.turn.heard(kind, body)
	if kind != readyForQuery || !t.turnDue() || t.status != Idle || t.Due() || !t.up.between() || t.up.gone {
		return false
	}
	t.turn.held, t.turn.owed = true, true
	return true
}

// AwaitsTurn reports whether b, which the client sends next, has to wait: the gateway has a turn, or
// may get one with the answer that is due.
func (t *Tracker) AwaitsTurn(b []byte) bool {
	return t.turn.held || t.turnDue() && t.beginsRequest(b) && t.Answering()
}

// WantTurn asks for a turn.
func (t *Tracker) WantTurn() { t.turn.wanted = true }

// TakeTurn begins a turn that is due, if the session is between two transactions.
func (t *Tracker) TakeTurn() {
	t.turn.held = t.turn.held || t.turnDue() && t.Settled() && t.status == Idle
}

// HasTurn reports whether a turn has begun.
func (t *Tracker) HasTurn() bool { return t.turn.held }

// UseTurn reports whether the gateway has a turn and can ask the server. Then it returns, once, what to ask.
func (t *Tracker) UseTurn() (d Doubts, ok bool) {
	if !t.turn.held || !t.down.between() {
		return d, false
	}
	d, t.turn.Doubts, t.turn.wanted = t.turn.Doubts, Doubts{}, false
	return d, true
}

// EndTurn ends it, and returns what the client must get last.
func (t *Tracker) EndTurn() (owed []byte) {
	if t.turn.owed {
		owed = []byte{readyForQuery, 0, 0, 0, 5, Idle}
	}
	t.turn.held, t.turn.owed = false, false
	return owed
}

// Listens says whether the session has channels, and those whose notifications are dropped because
// they reach the client another way.
func (t *Tracker) Listens(any bool, muted map[string]bool) { t.turn.listens, t.turn.muted = any, muted }

// Muted reports whether a message is such a notification.
func (t *Tracker) Muted(kind byte, body []byte) bool {
	if kind != notification || len(t.turn.muted) == 0 || len(body) < 4 {
		return false
	}
	channel, _, _ := bytes.Cut(body[4:], []byte{0})
	return t.turn.muted[string(channel)]
}
