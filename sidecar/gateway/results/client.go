package results

import (
	"bytes"
	"encoding/binary"
	"slices"

	"quorate/replication/sqltext"
	"quorate/sidecar/pgwire"
)

// Types of messages from the client.
const (
	query        = 'Q'
	functionCall = 'F'
	parse        = 'P'
	bind         = 'B'
	describe     = 'D'
	execute      = 'E'
	closeObject  = 'C'
	flush        = 'H'
	syncMessage  = 'S'
)

var (
	flushMessage = pgwire.Frame(flush, nil)
	closeUnnamed = pgwire.Frame(closeObject, []byte("S\x00"))
	// runUnnamed follows the Parse of a simple query. It asks for all rows, as text.
	runUnnamed = slices.Concat(pgwire.Frame(bind, make([]byte, 8)), pgwire.Frame(describe, []byte("P\x00")),
		pgwire.Frame(execute, make([]byte, 5)), flushMessage, pgwire.Frame(syncMessage, nil))
)

func wantedOfClient(kind byte) int {
	switch kind {
	case query, parse:
		return statementBytesMax
	case bind, closeObject:
		return headBytes
	}
	return 0
}

// sent takes what the client sends, and returns what the server is to get. b stays as it is.
func (x *exchange) sent(b []byte) []byte {
	b = x.up.join(b)
	var out []byte // what has replaced b[:from]
	from, at := 0, 0
	for at += x.up.body(b); at < len(b); at += x.up.body(b[at:]) {
		head, whole := x.up.next(b[at:], wantedOfClient)
		if head == nil {
			break
		}
		if added, replaces := x.fromClient(head, whole); added != nil {
			out, from = slices.Concat(out, b[from:at], added), at
			if replaces {
				from += len(head)
			}
		}
		at += len(head)
	}
	if out == nil {
		return b[:at]
	}
	return append(out, b[from:at]...)
}

// fromClient takes a message, and returns what the server gets before it or instead.
func (x *exchange) fromClient(message []byte, whole bool) (added []byte, replaces bool) {
	kind, body := message[0], message[pgwire.HeaderBytes:]
	extended := kind == parse || kind == bind || kind == describe || kind == execute || kind == closeObject
	first := !x.requests.Due() // the server has nothing else to do
	begins := (extended || kind == query) && !x.unsynced && x.status == idle
	switch one := (request{open: true, first: x.requests.Next()}); {
	case begins && first:
		x.begin(one)
	case begins && extended && !x.next.early && !x.requests.Unmatched(): // an early answer needs its request to be held
		x.next = one
	}
	switch kind {
	case query:
		x.defines = x.defines || mayDefine(body)
	case parse:
		_, text, _ := bytes.Cut(body, []byte{0})
		x.defines = x.defines || mayDefine(text)
		x.statements.parse(body)
	case closeObject:
		x.statements.close(body)
	}
	r := x.sending()
	followed := r.open && !r.synced
	switch {
	case extended:
		if x.unsynced = true; followed {
			x.extend(r, kind, body)
		}
		if x.leftover.exists { // the last message has ended a request, so the server does not skip this one
			x.leftover, added = leftover{closing: x.requests.Next()}, closeUnnamed
			x.requests.Sent(closeObject)
		}
	case kind == flush && followed:
		r.flushed = r.sent
	case kind == syncMessage, kind == query, kind == functionCall:
		x.unsynced, r.synced = false, true
		if kind == query {
			x.leftover.exists = false
		}
		if kind == query && begins && first && whole {
			if instead := x.asExtended(body); instead != nil {
				for _, kind := range []byte{parse, bind, describe, execute, syncMessage} {
					x.requests.Sent(kind)
				}
				return instead, true
			}
		}
		if kind == syncMessage && followed && r.executes && x.statements.mayWrite(r.runs) {
			if r.early = true; r.flushed < r.sent {
				added = flushMessage
			}
		}
	}
	x.requests.Sent(kind)
	return added, false
}

// extend adds a message of the extended protocol to a request.
func (x *exchange) extend(r *request, kind byte, body []byte) {
	r.sent, r.executes = r.sent+1, r.executes || kind == execute
	if kind != bind {
		return
	}
	s := x.statements.bound(body)
	if r.binds {
		s = r.runs.and(s)
	}
	r.runs, r.binds = s, true
}

// asExtended returns the messages that stand for the body of a Query; nil: the server gets that itself.
func (x *exchange) asExtended(body []byte) []byte {
	r := &x.request
	text, rest, terminated := bytes.Cut(body, []byte{0})
	r.runs = statementOf(text)
	if !x.statements.mayWrite(r.runs) || !terminated || len(rest) > 0 || len(body) > statementBytesMax || x.keepsQueries.Load() ||
		x.defines || !sqltext.IsSingle(text) || asksForItsTime(text) {
		r.spoilt = true
		return nil
	}
	const answers = 4 // of Parse, Bind, Describe and Execute
	r.early, r.simple, r.sent, x.leftover.exists = true, true, answers, true
	const around = 4 // the empty name, the end of the text, and a count of no parameters
	out := append(make([]byte, 0, pgwire.HeaderBytes+around+len(text)+len(runUnnamed)), parse)
	out = append(binary.BigEndian.AppendUint32(out, uint32(4+around+len(text))), 0)
	return append(append(append(out, text...), 0, 0, 0), runUnnamed...)
}

// mayDefine reports whether a command may create a rule, or a routine that can tell the protocols apart.
func mayDefine(text []byte) (may bool) {
	if sqltext.AccessOf(text) != sqltext.NoRows {
		return false
	}
	creates := false
	sqltext.EachWord(text, func(word []byte, _ int) {
		is := func(name string) bool { return len(word) == len(name) && bytes.EqualFold(word, []byte(name)) }
		creates = creates || is("create")
		may = may || creates && (is("rule") || is("statement_timestamp") || is("current_query"))
	})
	return may
}

// asksForItsTime reports whether a text names statement_timestamp. In a Query that equals now(), and each message of
// the extended protocol has its own.
func asksForItsTime(text []byte) bool { return sqltext.Mentions(text, "statement_timestamp") }
