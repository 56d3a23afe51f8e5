package results

import (
	"bytes"
	"hash/maphash"
	"slices"

	"quorate/replication/sqltext"
	"quorate/sidecar/gateway/serverconn"
	"quorate/sidecar/gateway/tracker"
	"quorate/sidecar/postgres/pgwire"
)

var (
	flushMessage = pgwire.Frame(pgwire.Flush, nil)
	closeUnnamed = pgwire.Frame(pgwire.Close, []byte("S\x00"))
	// runUnnamed follows the Parse of a simple query. It asks for all rows, as text.
	runUnnamed = slices.Concat(pgwire.Frame(pgwire.Bind, make([]byte, 8)), pgwire.Frame(pgwire.Describe, []byte("P\x00")),
		pgwire.Frame(pgwire.Execute, make([]byte, 5)), flushMessage, pgwire.Frame(pgwire.Sync, nil))
)

// Sent implements serverconn.Handler.
func (x *exchange) Sent(m *serverconn.Message) error {
	kind := m.Head[0]
	extended := kind == pgwire.Parse || kind == pgwire.Bind || kind == pgwire.Describe || kind == pgwire.Execute || kind == pgwire.Close
	first := !x.conn.Requests.Due() // the server has nothing else to do
	begins := (extended || kind == pgwire.Query) && !x.unsynced && x.conn.Status == tracker.Idle
	switch one := (request{open: true, first: x.conn.Requests.Next()}); {
	case begins && first:
		x.begin(one)
	case begins && extended && !x.next.early && !x.conn.Requests.Unmatched(): // an early answer needs its request to be held
		x.next = one
	}
	if m.Text != nil {
		x.defines = x.defines || mayDefine(m.Text)
	}
	if kind == pgwire.Parse {
		s := statementOf(m.Text)
		m.Statement.Access, m.Statement.Call = s.access, s.call
	}
	r := x.sending()
	followed := r.open && !r.synced
	switch {
	case extended:
		if x.unsynced = true; followed {
			r.extend(kind, statement{m.Statement.Access, m.Statement.Call})
		}
		if x.leftover.exists { // the last message has ended a request, so the server does not skip this one
			x.leftover = leftover{closing: x.conn.Requests.Next()}
			x.conn.Insert(closeUnnamed)
		}
	case kind == pgwire.Flush && followed:
		r.flushed = r.sent
	case kind == pgwire.Sync, kind == pgwire.Query, kind == pgwire.FunctionCall:
		x.unsynced, r.synced = false, true
		if kind == pgwire.Query {
			x.leftover.exists = false
		}
		if kind == pgwire.Query && begins && first && m.Whole {
			if instead := x.asExtended(m.Head[pgwire.HeaderBytes:]); instead != nil {
				x.conn.Insert(instead)
				m.Head = nil
			}
		}
		if kind == pgwire.Sync && followed && r.executes && x.writers.mayWrite(r.runs) {
			if r.early = true; r.flushed < r.sent {
				x.conn.Insert(flushMessage)
			}
		}
	}
	return nil
}

// extend adds a message of the extended protocol, with its statement.
func (r *request) extend(kind byte, s statement) {
	r.sent, r.executes = r.sent+1, r.executes || kind == pgwire.Execute
	if kind != pgwire.Bind {
		return
	}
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
	if !x.writers.mayWrite(r.runs) || !terminated || len(rest) > 0 || len(body) > serverconn.TextBytesMax || !x.indifferent.Load() ||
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

var seed = maphash.MakeSeed()

// statement is what matters of one. It only decides whether an answer is recorded: the client's gateway knows what a request has run.
type statement struct {
	access sqltext.Access
	// call is a digest of a query up to its first parenthesis, which mostly ends with the name of a function and has no
	// values yet; 0: it has no parenthesis.
	call uint64
}

func statementOf(text []byte) statement {
	s := statement{access: sqltext.AccessOf(text)}
	if s.access != sqltext.ReadsRows {
		return s
	}
	if before, _, ok := bytes.Cut(text, []byte{'('}); ok {
		s.call = maphash.Bytes(seed, before)
	}
	return s
}

// and returns what a request runs that has both statements.
func (s statement) and(next statement) statement {
	if s.access == sqltext.NoRows || next.access == sqltext.NoRows {
		return statement{}
	}
	return statement{access: max(s.access, next.access), call: max(s.call, next.call)}
}

// writersMax bounds writers. Then all are forgotten, which costs only results.
const writersMax = 256

// writers has the calls of the session's queries that have written. Other queries are left alone, so that reads cost nothing.
type writers map[uint64]bool

// mayWrite reports whether a statement is expected to write, within one transaction.
func (w writers) mayWrite(s statement) bool {
	return s.access == sqltext.WritesRows || s.access == sqltext.ReadsRows && w[s.call]
}

// add takes a statement that has written.
func (w *writers) add(s statement) {
	if s.access != sqltext.ReadsRows || s.call == 0 {
		return
	}
	if *w == nil || len(*w) >= writersMax {
		*w = writers{}
	}
	(*w)[s.call] = true
}
