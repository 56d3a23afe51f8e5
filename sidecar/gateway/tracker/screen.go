package tracker

import (
	"slices"

	"quorate/replication/sqltext"
	"quorate/sidecar/gateway/prepared"
	"quorate/sidecar/postgres/pgwire"
)

// A statement that the gateway refuses must fail in the server too, so that its transaction fails and the rest of its request is
// skipped. So the server gets a message that fails in any state, and the client gets the refusal instead of that error.

// The server's log shows these names.
var (
	failingQuery   = pgwire.Frame(query, []byte(`SELECT pg_catalog.current_setting('the gateway has refused a statement')`+"\x00"))
	failingExecute = pgwire.Frame(execute, []byte("the gateway has refused a statement\x00\x00\x00\x00\x00"))
)

var forgottenError = pgwire.Frame(errorResponse, []byte("SERROR\x00VERROR\x00C54000\x00Mthe session has too many prepared statements\x00"+
	"DThe gateway has forgotten some that this region must refuse, and this may be one of them.\x00HRun DEALLOCATE ALL, or connect again.\x00\x00"))

// Screen says which statements the session's server must not run. Its methods are called within Sent.
type Screen interface {
	// OnlyWords reports whether a statement passes unless it has NOTIFY, pg_notify or xmin.
	OnlyWords() bool
	// Judge returns the ErrorResponse that a statement gets instead of its result, or a NoticeResponse that it gets too; nil: neither.
	Judge([]sqltext.Work) []byte
}

// refusal is what the client gets for its last message, until Refuse.
type refusal struct {
	message  []byte // an ErrorResponse; nil: the message is not refused
	replaces int    // the size of the client's message if it is a Query; 0: it is a Bind
}

// UseScreen makes Refuse and ChoseLevel work.
func (t *Tracker) UseScreen(screen Screen) { t.screen = screen }

// objection returns what the Screen says to a statement and the statements that it executes. The statement may be nil.
func (t *Tracker) objection(s *statement) []byte {
	if s == nil || s.analysis != nil && !s.analysis.Words().Screened && t.screen.OnlyWords() {
		return nil
	}
	var all []sqltext.Work
	for _, work := range s.allWorks() {
		if all = append(all, work); work.Executes != 0 {
			all = append(all, prepared.Newest(t.table.Candidates(prepared.Target{Name: work.Executes})).allWorks()...)
		}
	}
	return t.screen.Judge(all)
}

// judge takes the statement of a Query or a Bind that the server will answer; nil: the table lacks it. A prepared statement is judged
// whenever it runs, because the session's region may have ceased to lead, or a view may have been replaced.
func (t *Tracker) judge(kind byte, s *statement) {
	message := t.objection(s)
	if message == nil && t.table.Forgotten()&objectionable != 0 && (s == nil || s.analysis != nil && s.analysis.Words().Executes) {
		message = forgottenError
	}
	switch {
	case message == nil:
	case message[0] != errorResponse:
		t.requests.last().verdict = new(message)
	default:
		t.refuse(kind, message)
	}
}

// refuse has the last message, a Query or a Bind, fail with an ErrorResponse.
func (t *Tracker) refuse(kind byte, message []byte) {
	if t.refusal = (refusal{message: message}); kind == query {
		t.refusal.replaces = pgwire.MessageBytes(t.up.header[:])
	}
	t.open.spilt = true // the next leader would run what the client has sent
}

// Refuse takes the bytes that Sent has just taken, and returns what the server is to get instead.
func (t *Tracker) Refuse(sent []byte) []byte {
	s := t.refusal
	if s.message == nil {
		return sent
	}
	t.refusal = refusal{}
	switch {
	case s.replaces == 0:
		t.requests.push(execute)
		sent = slices.Concat(sent, failingExecute)
	case s.replaces <= len(sent):
		sent = slices.Concat(sent[:len(sent)-s.replaces], failingQuery)
	default: // The server has the beginning already. It fails a text that lacks its terminator.
		sent = slices.Concat(sent[:len(sent)-1], []byte{' '})
	}
	t.requests.last().verdict = &s.message
	return sent
}

// screened returns what the client gets instead of a whole message of the server; nil: that itself.
func (t *Tracker) screened(message []byte) []byte {
	const inFailedTransaction = "25P02"
	verdict := t.requests.head().verdict
	if verdict == nil || *verdict == nil {
		return nil
	}
	kind, body, own := message[0], message[headerBytes:], *verdict
	switch {
	case own[0] == noticeResponse && (kind == commandComplete || kind == bindComplete):
		*verdict = nil
		return slices.Concat(own, message)
	case own[0] == errorResponse && kind == errorResponse && string(pgwire.Field(body, 'V')) == "ERROR" && string(pgwire.Field(body, 'C')) != inFailedTransaction:
		return own
	}
	return nil
}
