package results

import (
	"bytes"
	"slices"

	"quorate/replication/sqltext"
	"quorate/sidecar/postgres/pgwire"
)

var (
	flushMessage = pgwire.Frame(pgwire.Flush, nil)
	closeUnnamed = pgwire.Frame(pgwire.Close, []byte("S\x00"))
	// runUnnamed follows the Parse of a simple query. It asks for all rows, as text.
	runUnnamed = slices.Concat(pgwire.Frame(pgwire.Bind, make([]byte, 8)), pgwire.Frame(pgwire.Describe, []byte("P\x00")),
		pgwire.Frame(pgwire.Execute, make([]byte, 5)), flushMessage, pgwire.Frame(pgwire.Sync, nil))
)

func wantedOfClient(kind byte) int {
	switch kind {
	case pgwire.Query, pgwire.Parse:
		return statementBytesMax
	case pgwire.Bind, pgwire.Close:
		return headBytes
	}
	return 0
}

// sent takes what the client sends, and returns what the server is to get. b stays as it is.
func (x *exchange) sent(b []byte) []byte {
	b = x.up.Join(b)
	var out []byte // what has replaced b[:from]
	from, at := 0, 0
	for at += x.up.Body(b); at < len(b); at += x.up.Body(b[at:]) {
		head, whole := x.up.Next(b[at:], wantedOfClient)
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
	extended := kind == pgwire.Parse || kind == pgwire.Bind || kind == pgwire.Describe || kind == pgwire.Execute || kind == pgwire.Close
	first := !x.requests.Due() // the server has nothing else to do
	begins := (extended || kind == pgwire.Query) && !x.unsynced && x.status == idle
	switch one := (request{open: true, first: x.requests.Next()}); {
	case begins && first:
		x.begin(one)
	case begins && extended && !x.next.early && !x.requests.Unmatched(): // an early answer needs its request to be held
		x.next = one
	}
	switch kind {
	case pgwire.Query:
		x.defines = x.defines || mayDefine(body)
	case pgwire.Parse:
		_, text, _ := bytes.Cut(body, []byte{0})
		x.defines = x.defines || mayDefine(text)
		x.statements.parse(body)
	case pgwire.Close:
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
			x.requests.Sent(pgwire.Close)
		}
	case kind == pgwire.Flush && followed:
		r.flushed = r.sent
	case kind == pgwire.Sync, kind == pgwire.Query, kind == pgwire.FunctionCall:
		x.unsynced, r.synced = false, true
		if kind == pgwire.Query {
			x.leftover.exists = false
		}
		if kind == pgwire.Query && begins && first && whole {
			if instead := x.asExtended(body); instead != nil {
				for _, kind := range []byte{pgwire.Parse, pgwire.Bind, pgwire.Describe, pgwire.Execute, pgwire.Sync} {
					x.requests.Sent(kind)
				}
				return instead, true
			}
		}
		if kind == pgwire.Sync && followed && r.executes && x.statements.mayWrite(r.runs) {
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
	r.sent, r.executes = r.sent+1, r.executes || kind == pgwire.Execute
	if kind != pgwire.Bind {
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
	if !x.statements.mayWrite(r.runs) || !terminated || len(rest) > 0 || len(body) > statementBytesMax || !x.indifferent.Load() ||
		x.defines || !sqltext.IsSingle(text) || asksForItsTime(text) {
		r.spoilt = true
		return nil
	}
	const answers = 4 // of Parse, Bind, Describe and Execute
	r.early, r.simple, r.sent, x.leftover.exists = true, true, answers, true
	const around = 4 // the empty name, the end of the text, and a count of no parameters
	out := make([]byte, 0, pgwire.HeaderBytes+around+len(text)+len(runUnnamed))
	out = append(pgwire.AppendHeader(out, pgwire.Parse, around+len(text)), 0)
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
