package tracker

import (
	"bytes"

	"quorate/replication/sqltext"
	"quorate/sidecar/gateway/prepared"
	"quorate/sidecar/postgres/pgwire"
)

// A request that its client cancels before a server has any of it is withdrawn: the gateway fails it as PostgreSQL
// would, and no server sees it. That may fail or end the client's transaction block, so the server is behind
// until it has answered CatchUp. The client gets nothing of that answer.

const (
	// withdrawnBytes is as much of a withdrawn message as is read for its names and its first command.
	withdrawnBytes = 1 << 10
	// failingStatement fails a transaction block. The server's log shows its argument.
	failingStatement = `SELECT pg_catalog.current_setting('a request was cancelled while it waited in the gateway')`
)

var withdrawnError = pgwire.Frame(errorResponse, []byte("SERROR\x00VERROR\x00C57014\x00Mcanceling statement due to user request\x00"+
	"DThe request was waiting in the gateway, and has not run.\x00\x00"))

// withdrawn is what the client has been told, and the server has not.
type withdrawn struct {
	behind  bool
	status  byte   // of the transaction, as the client knows it
	ended   bool   // the client's transaction block is over, although it may have another one
	unnamed bool   // a Parse of the unnamed statement has failed, which drops the one before
	through uint64 // the number of the last request of CatchUp

	diverged bool // see CancelledInPart

	message []byte // the beginning of the one that arrives
	left    int    // bytes of its body that are still to come
	request withdrawnRequest
}

// withdrawnRequest is the one that arrives.
type withdrawnRequest struct {
	failed bool            // the client has its error, and the rest is skipped
	runs   bool            // it would have run a statement,
	first  sqltext.Command // and this one first
	bound  sqltext.Command // by its last Bind

	parses    bool            // it has had a Parse,
	statement prepared.Target // the last one of this name,
	command   sqltext.Command // and of this command
}

// Partial reports whether the server has a part of a request, and waits for the rest.
func (t *Tracker) Partial() bool {
	return !t.up.between() || t.Due() && !t.Answering() && !t.requests.head().own
}

// Withdraw takes what the client sends instead of Sent, while the server owes nothing. It returns how much that was,
// and the answer. It stops at the end of a request, and before the client's goodbye.
func (t *Tracker) Withdraw(b []byte) (n int, answer []byte) {
	w := &t.withdrawn
	t.deferred.step, t.deferred.checked = notBegun, false
	t.cache.trim()
	for n < len(b) && (len(w.message) > 0 || b[n] != terminate) {
		if missing := headerBytes - len(w.message); missing > 0 {
			got := min(missing, len(b)-n)
			w.message, n = append(w.message, b[n:n+got]...), n+got
			if got < missing {
				break
			}
			w.left = pgwire.MessageBytes(w.message) - headerBytes
		}
		part := b[n:min(len(b), n+w.left)]
		w.message = append(w.message, part[:min(len(part), withdrawnBytes-len(w.message))]...)
		w.left, n = w.left-len(part), n+len(part)
		if w.left > 0 {
			break
		}
		said, over := t.withdraw(w.message[0], w.message[headerBytes:], len(w.message) == withdrawnBytes)
		answer, w.message = append(answer, said...), nil
		if over {
			break
		}
	}
	return n, answer
}

// Withdrawing reports whether Withdraw is within a request, and must get the client's next bytes too.
func (t *Tracker) Withdrawing() bool {
	return len(t.withdrawn.message) > 0 || t.withdrawn.request.failed
}

// withdraw takes a whole message, of which the end may be cut off. over says that its request has ended.
func (t *Tracker) withdraw(kind byte, body []byte, cut bool) (answer []byte, over bool) {
	w := &t.withdrawn
	r := &w.request
	if kind == flush || kind == copyData || endsCopy(kind) { // the server would ignore them too
		return nil, false
	}
	if !w.behind {
		w.behind, w.status = true, t.status
	}
	over = kind == syncMessage || endsRequest(kind) && !r.failed
	if kind != syncMessage && !r.failed {
		answer, r.failed = withdrawnError, true
	}
	s, _ := t.statementIn(kind, body, cut)
	switch {
	case kind == parse:
		w.unnamed = w.unnamed || s.Name == ""
		r.parses, r.statement, r.command = true, prepared.TargetOf(kind, body), firstCommand(s)
	case r.runs:
	case kind == query:
		r.runs, r.first = true, firstCommand(s)
	case kind == bind && r.parses && r.statement == prepared.BoundBy(body):
		r.bound = r.command
	case kind == bind:
		r.bound = firstCommand(t.table.Confirmed(prepared.BoundBy(body)))
	case kind == execute:
		r.runs, r.first = true, r.bound
	}
	if !over {
		return answer, false
	}
	switch {
	case !r.failed: // only a Sync
	case w.status != Idle && (r.first == sqltext.Commit || r.first == sqltext.Rollback):
		w.status, w.ended = Idle, true
	case w.status != Idle || r.first == sqltext.Begin: // what the client sends behind BEGIN must not commit by itself
		w.status = Failed
	}
	*r = withdrawnRequest{}
	return append(bytes.Clone(answer), pgwire.Frame(readyForQuery, []byte{w.status})...), true
}

// firstCommand takes a statement, or nil. If the text is cut, it is not known whether the command ends a transaction.
func firstCommand(s *statement) sqltext.Command {
	first := firstOf(s.commands())
	if first.Ends() && s.cut {
		return sqltext.Other
	}
	return first
}

// Behind reports whether requests were withdrawn since the server has last answered CatchUp.
func (t *Tracker) Behind() bool { return t.withdrawn.behind }

// CatchUp returns what makes the server's session as the client takes it to be. The session must be Quiet.
func (t *Tracker) CatchUp() (own []byte) {
	w := &t.withdrawn
	send := func(kind byte, body string) {
		t.open.spilt = true // the next server must not get it as a request of the client
		t.request(kind, []byte(body), false)
		t.refusal = refusal{} // the server gets the message as it is, and Refuse must not replace the client's next one
		own, w.through = append(own, pgwire.Frame(kind, []byte(body))...), t.requests.sent
	}
	text, status := "", t.status
	if w.ended && status != Idle {
		text, status = "ROLLBACK;", Idle
	}
	if w.status == Failed && status == Idle {
		text += "BEGIN;"
	}
	if w.status == Failed && status != Failed {
		text += failingStatement
	}
	if text != "" {
		send(query, text+"\x00")
		return own
	}
	if w.unnamed {
		send(closeObject, "S\x00")
	}
	send(syncMessage, "") // earlier messages without one may have taken locks
	return own
}

// catchesUp takes a message of the server, and reports whether it is a part of the answer to CatchUp.
func (t *Tracker) catchesUp(kind byte, body []byte) bool {
	w, head := &t.withdrawn, t.requests.head()
	if head.kind == 0 || head.number > w.through || kind == notification || kind == parameterStatus {
		return false
	}
	if kind == readyForQuery {
		*w = withdrawn{diverged: w.diverged || body[0] != w.status}
	}
	return kind != errorResponse || string(pgwire.Field(body, 'V')) == "ERROR"
}
