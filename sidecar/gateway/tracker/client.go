package tracker

import (
	"bytes"
	"math"
	"strings"

	"quorate/replication/sqltext"
	"quorate/sidecar/postgres/pgwire"
)

const (
	// statementMax is the length up to which a statement is read. A longer one may have done anything.
	statementMax = 4 << 20
	// namesBytes is as much of other messages as has the names of portals and statements.
	namesBytes = 256
	// keptMax is the largest buffer that outlasts its message.
	keptMax = 64 << 10
)

// inbound is the client's stream.
type inbound struct {
	header    [headerBytes]byte
	have      int    // bytes of it that have come
	left      int    // bytes of the body that are still to come
	body      []byte // what counts of it, if it arrives in pieces
	cut       bool   // that is not all of a statement
	setConfig setConfigSearch
	gone      bool // the client has ended the session
	invalid   bool // it has announced a message that PostgreSQL refuses for its length
	stale     bool // Options.Watched may have changed
}

func (in *inbound) between() bool { return in.have == 0 }

// Sent takes what the client sends, before the server gets it, and returns how much that was: all,
// unless a request begins for which Stale, AwaitsTurn or UsesDeferred is true, or the session is Backlogged. It also stops
// after a message that the Screen or the Guard refuses, so the server must get what Refuse returns.
func (t *Tracker) Sent(b []byte) (n int) {
	in := &t.up
	t.commits.sent(t.Quiet())
	recorded := 0
	record := func() {
		if t.options.Keeps {
			t.open.sent(b[recorded:n])
			recorded = n
		}
	}
	defer record()
	for n < len(b) && !t.Stale(b[n:]) && !t.AwaitsTurn(b[n:]) && !t.UsesDeferred(b[n:]) && !t.Backlogged() && t.screening.refused == nil {
		if in.have < headerBytes {
			got := copy(in.header[in.have:], b[n:])
			if in.have, n = in.have+got, n+got; in.have < headerBytes {
				break
			}
			in.left, in.body, in.cut = pgwire.MessageBytes(in.header[:])-headerBytes, in.body[:0], false
			t.requests.bytes += uint64(headerBytes + in.left)
			if !pgwire.ServerAccepts(in.header[:]) { // PostgreSQL ends the session
				t.requests.unmatched, in.invalid, in.left = true, true, math.MaxInt32
			}
		}
		part := b[n:min(len(b), n+in.left)]
		in.left, n = in.left-len(part), n+len(part)
		if in.header[0] == bind && t.options.Writes && in.setConfig.in(part) {
			t.usage.Lasting = true // a routine may run the parameter as SQL
		}
		if in.left > 0 || len(in.body) > 0 {
			in.keep(part, t.usage.Computed || t.memory.takesValues)
			part = in.body
		}
		if in.left == 0 {
			in.have = 0
			record()
			t.request(in.header[0], part, in.cut)
			if cap(in.body) > keptMax {
				in.body = nil
			}
		}
	}
	return n
}

// keep stores a part of the body. Parameters count where they may be names or values of settings.
func (in *inbound) keep(part []byte, parameters bool) {
	room := namesBytes
	if kind := in.header[0]; kind == query || kind == parse || kind == bind && parameters {
		room = statementMax
	}
	room -= len(in.body)
	in.body, in.cut = append(in.body, part[:min(room, len(part))]...), in.cut || len(part) > room
}

// request takes a whole message.
func (t *Tracker) request(kind byte, body []byte, cut bool) {
	unnamed := false
	switch kind {
	case query:
		unnamed = true // it drops that statement
		t.statement(body, cut, nil)
		t.types.query(body, cut)
	case parse:
		name, rest, _ := bytes.Cut(body, []byte{0})
		unnamed = len(name) == 0
		t.statement(rest, cut, name)
		t.types.parse(name, rest, cut)
	case bind:
		_, rest, _ := bytes.Cut(body, []byte{0}) // the portal
		name, _, whole := bytes.Cut(rest, []byte{0})
		unnamed = whole && len(name) == 0
		t.types.bind(name, whole)
		t.watch.bind(t.options.Watched, body, unnamed, t.usage.Computed)
		t.turn.Channels = t.turn.Channels || t.turn.prepared[string(name)]
		if t.usage.Computed {
			t.usage.bound(body, cut)
			t.bindSetter(name, rest)
		}
		if u := &t.unnamed; unnamed && u.number != t.requests.sent { // it may have been parsed in an earlier transaction
			t.usage.bound(u.parse, false)
		}
	case describe, closeObject:
		unnamed = string(body) == "S\x00"
		t.types.keeps = t.types.keeps || kind == describe && bytes.HasPrefix(body, []byte("S"))
	case functionCall:
		t.usage.fastPath(body)
		t.callsUnwrapped = t.callsUnwrapped || isUnwrapped(body)
	case terminate:
		t.up.gone = true
	}
	if t.statements.screen != nil || t.guard != nil {
		t.statements.sent(kind, body, t.options.Watched)
	}
	var rollback bool
	var does effects
	if t.options.Keeps {
		t.open.whole(kind)
		does = t.remember(kind, body, cut)
		t.stakes.sent(kind, body)
		rollback = t.doomed(kind, body)
	}
	before := t.requests.sent
	t.requests.push(kind, unnamed)
	if statement := t.descriptions.about(kind, body); t.requests.sent != before {
		r := t.requests.last()
		r.statement, r.rollback, r.effects = statement, rollback, does
		if t.statements.screen != nil {
			t.screen(kind, body)
		}
	}
	if t.guard != nil {
		if refused := t.guard(Message{Kind: kind, Body: body, Cut: cut}); refused != nil && t.requests.sent != before {
			t.refuse(kind, refused)
		}
	}
	t.deferred.checked = false
	if u := &t.unnamed; kind == parse && unnamed && !cut && t.requests.sent != before {
		if cap(u.parse) > keptMax {
			u.parse = nil
		}
		u.parse, u.number = append(u.parse[:0], body...), t.requests.sent
	}
	t.usage.setters.sameBatch = !endsRequest(kind) && (t.usage.setters.sameBatch || kind == parse && unnamed)
	t.up.stale = t.up.stale || endsRequest(kind) && t.mayHaveChanged()
}

// statement takes one that is prepared under a name, unless that is nil.
func (t *Tracker) statement(body []byte, cut bool, name []byte) {
	text, _, _ := bytes.Cut(body, []byte{0})
	text, masked := sqltext.MaskSecondBytes(text, t.encoding())
	t.refused = t.refused || t.limits.Roles && sqltext.ChangesRoles(string(text))
	var words listenWords
	if t.options.Listeners != nil {
		words.routines = t.options.Listeners()
	}
	var watched watchWords
	watched.parts[0], watched.parts[1], _ = strings.Cut(t.options.Watched, ".")
	alters, names := t.usage.statement(text, cut, name, t.options.Watched, &words, &watched)
	if masked {
		t.usage.reencoded() // the names that it has found are not the client's
	}
	if alters {
		t.altered(text)
	}
	t.watch.statement(&watched, names, name)
	t.statements.words = watched
	t.listening(&words, name)
}

func (t *Tracker) beginsRequest(b []byte) bool {
	return t.up.between() && len(b) > 0 && strings.IndexByte("QFPBDEC", b[0]) >= 0
}

// Runs reports whether b, which the client sends next, may make the server run something.
func (t *Tracker) Runs(b []byte) bool { return len(b) > 0 && (!t.up.between() || b[0] != terminate) }

// InvalidLength reports whether the client has announced a message for whose length PostgreSQL ends the session.
func (t *Tracker) InvalidLength() bool { return t.up.invalid }

// Left notes that the client's connection has ended.
func (t *Tracker) Left() { t.up.gone = true }

// Gone reports whether the client has ended the session.
func (t *Tracker) Gone() bool { return t.up.gone }
