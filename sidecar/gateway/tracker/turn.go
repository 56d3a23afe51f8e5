package tracker

import (
	"bytes"
	"strings"

	"quorate/replication/sqltext"
)

// A turn is a pause between two transactions, in which the gateway asks the server for the session's
// channels, or gives the client notifications of other regions. The client's requests wait meanwhile.
// If the turn begins at a ReadyForQuery, the client gets that at its end: so a LISTEN that has returned
// is in force in all regions.

// preparedListensMax bounds the names of prepared statements that may change channels.
const preparedListensMax = 256

// turn is what the tracker knows for that.
type turn struct {
	Doubts
	commit bool // a COMMIT since the last ReadyForQuery may have changed channels
	wanted bool // the gateway has asked for one
	held   bool // it has one,
	owed   bool // and the client lacks a ReadyForQuery

	prepared map[string]bool // statements that may change channels
	always   bool            // any request may
	named    bool            // the client has prepared a statement that outlasts the next one

	listens bool            // the session has channels
	muted   map[string]bool // those of which the client gets nothing from this server
}

// Doubts is what a client's statements may have changed since the last turn.
type Doubts struct {
	Channels bool
	Routines bool // which of them run LISTEN
	Late     bool // the client has learned of a commit that may have changed them, and had begun the next transaction
}

// listenWords is what the words of one statement say about channels.
type listenWords struct {
	routines *sqltext.Calls // the words in the names of those that may run LISTEN or UNLISTEN, and of their triggers' tables; nil: there are none

	listen, unlisten mention
	routine          bool // it may call one of routines
	do, create       bool
	writes           bool // so a further word may be a table with a trigger
	prepare          bool
}

// mention is where a word stands.
type mention struct{ anywhere, first bool }

// see takes a word in lower case, the text before it, and whether it may be called.
func (w *listenWords) see(folded, word, before []byte, call bool) {
	switch string(folded) {
	case "listen":
		w.listen.at(before)
	case "unlisten":
		w.unlisten.at(before)
	case "do":
		w.do = true
	case "create":
		w.create = true
	case "prepare":
		w.prepare = true
	}
	if w.routines == nil || w.routine {
		return
	}
	w.routine = call && w.routines.Has(sqltext.Lower(string(word))) || w.writes && w.routines.Writes(sqltext.Lower(string(word)))
	w.writes = w.writes || sqltext.BeginsWrite(string(folded))
}

// at takes the text before the word. A command follows a semicolon or a comment, which may end with its line.
func (m *mention) at(before []byte) {
	before = bytes.TrimRight(before, " \t\f\v")
	m.anywhere, m.first = true, m.first || len(before) == 0 || strings.IndexByte(";/\r\n", before[len(before)-1]) >= 0
}

// listening takes the words of a statement, which is prepared under a name unless that is nil.
func (t *Tracker) listening(w *listenWords, name []byte) {
	u := &t.turn
	listen := w.routine || w.listen.first || w.listen.anywhere && w.do
	unlisten := u.listens && (w.unlisten.first || w.unlisten.anywhere && w.do)
	defines := w.create && (w.routine || w.listen.anywhere || w.unlisten.anywhere)
	u.Channels, u.Routines = u.Channels || listen || unlisten || defines, u.Routines || defines
	u.always = u.always || w.routine && w.prepare || len(u.prepared) >= preparedListensMax
	u.named = u.named || w.prepare || len(name) > 0
	switch {
	case name == nil || u.always:
	case !listen:
		delete(u.prepared, string(name))
	case u.prepared == nil:
		u.prepared = map[string]bool{string(name): true}
	default:
		u.prepared[string(name)] = true
	}
}

// DoubtPrepared says that a routine which the client has named has begun to run LISTEN. So may any
// statement that the client has prepared so far.
func (t *Tracker) DoubtPrepared() {
	u := &t.turn
	if u.always = u.always || u.named; u.prepared == nil {
		u.prepared = map[string]bool{}
	}
	u.prepared[""] = true // until the next Parse replaces it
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
