package tracker

import (
	"bytes"
	"cmp"
	"iter"
	"math"
	"slices"
	"strings"

	"quorate/replication/sqltext"
	"quorate/sidecar/gateway/prepared"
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
	pauses    bool // the end of the request sets stale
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
	defer t.cache.trim()
	for n < len(b) && !t.Stale(b[n:]) && !t.AwaitsTurn(b[n:]) && !t.UsesDeferred(b[n:]) && !t.Backlogged() && t.refusal.message == nil {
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

// keep stores a part of the body. Of a Bind, both names count, and the parameters if they may be names or values of settings.
func (in *inbound) keep(part []byte, parameters bool) {
	room := namesBytes
	if kind := in.header[0]; kind == query || kind == parse || kind == bind && (parameters || bytes.Count(in.body, []byte{0}) < 2) {
		room = statementMax
	}
	room = max(0, room-len(in.body))
	in.body, in.cut = append(in.body, part[:min(room, len(part))]...), in.cut || len(part) > room
}

// request takes a whole message.
func (t *Tracker) request(kind byte, body []byte, cut bool) {
	s, text := t.statementIn(kind, body, cut)
	if s != nil {
		t.classify(s, text, kind == parse)
	}
	number := t.requests.push(kind)
	candidates := t.enter(number, kind, body, s)
	m := Message{Kind: kind, Body: body, statement: only(candidates)}
	switch kind {
	case query:
		t.runs(s.traits, s, nil)
	case bind:
		t.bound(candidates, body, cut)
	case describe:
		t.types.keeps = t.types.keeps || bytes.HasPrefix(body, []byte("S"))
	case functionCall:
		t.usage.fastPath(body)
		t.callsUnwrapped = t.callsUnwrapped || isUnwrapped(body)
		t.memory.changed = true // the calls for large objects are the usual ones, and the rest cannot be told from them
	case terminate:
		t.up.gone = true
	}
	s = cmp.Or(s, prepared.Newest(candidates))
	r := &request{} // it stands in for a message that the server ignores
	if number != 0 {
		r = t.requests.last()
	}
	if kind == parse || kind == bind || kind == describe || kind == execute {
		r.target, r.bindsUnnamed = prepared.TargetOf(kind, body), kind == bind && prepared.BoundBy(body).Name == 0
	}
	if t.options.Keeps {
		t.open.whole(kind, body, s)
		t.remember(r, kind, s, body, cut)
		r.rollback = t.lostBlock.sent(kind, s, t.table.Complete())
	}
	if t.screen != nil && number != 0 && (kind == query || kind == bind) {
		t.judge(kind, s)
	}
	if t.guard != nil {
		if refused := t.guard(m); refused != nil && number != 0 {
			t.refuse(kind, refused)
		}
	}
	t.deferred.checked = false
	t.up.stale = t.up.stale || endsRequest(kind) && t.mayHaveChanged()
	if t.up.pauses && endsRequest(kind) {
		t.up.stale, t.up.pauses = true, false
	}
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

// Message is a message of the client. Of a Bind, the body may have only the names.
type Message struct {
	Kind byte
	Body []byte

	Unfinished bool // the client has sent only its beginning so far; a Guard gets no such message

	statement *statement // see Tracker.Works
}

// Guard sees each message that the server gets. It returns the ErrorResponse that a Query or a Bind gets instead of its result;
// nil: none. It is called within Sent.
type Guard func(Message) []byte

// UseGuard makes Refuse and ChoseLevel work, as UseScreen does.
func (t *Tracker) UseGuard(guard Guard) { t.guard = guard }

// Ahead yields the messages that end within b, which the client sends next, and then the one that only begins there.
// Meanwhile PreparedWorks answers as if the server had got the messages so far.
func (t *Tracker) Ahead(b []byte) iter.Seq[Message] {
	return func(yield func(Message) bool) {
		in, b, number := &t.up, b, t.requests.sent
		defer t.table.Suppose()()
		whole := func(kind byte, body []byte, cut bool) bool {
			s, _ := t.statementIn(kind, body, cut)
			number++
			return yield(Message{Kind: kind, Body: body, statement: only(t.enter(number, kind, body, s))})
		}
		switch {
		case in.have < headerBytes && in.have > 0:
			b = slices.Concat(in.header[:in.have], b)
		case in.have == 0:
		case in.left > len(b) || !whole(in.header[0], slices.Concat(in.body, b[:in.left]), in.cut):
			return
		default:
			b = b[in.left:]
		}
		for len(b) >= headerBytes && pgwire.ServerAccepts(b[:headerBytes]) {
			size := pgwire.MessageBytes(b)
			if size > len(b) {
				break
			}
			if !whole(b[0], b[headerBytes:size], false) {
				return
			}
			b = b[size:]
		}
		if len(b) > 0 {
			yield(Message{Kind: b[0], Body: b[min(headerBytes, len(b)):], Unfinished: true})
		}
	}
}

// Analyze returns the analysis of a part of a client's text.
func (t *Tracker) Analyze(text []byte) *sqltext.Analysis {
	text, _ = sqltext.MaskSecondBytes(text, t.encoding())
	return sqltext.Analyze(string(text), t.defaults.backslashes)
}
