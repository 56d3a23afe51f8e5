package tracker

import (
	"bytes"
	"slices"

	"quorate/replication/sqltext"
	"quorate/sidecar/postgres/pgwire"
)

// A statement that the gateway refuses must fail in the server too, so that its transaction fails and the rest of its request is
// skipped. So the server gets a message that fails in any state, and the client gets the refusal instead of that error.

// The server's log shows these names.
var (
	failingQuery   = pgwire.Frame(query, []byte(`SELECT pg_catalog.current_setting('the gateway has refused a statement')`+"\x00"))
	failingExecute = pgwire.Frame(execute, []byte("the gateway has refused a statement\x00\x00\x00\x00\x00"))
)

// Screen says which statements the session's server must not run. Its methods are called within Sent.
type Screen interface {
	// OnlyWords reports whether a statement passes unless it has NOTIFY, pg_notify or xmin.
	OnlyWords() bool
	// Judge returns the ErrorResponse that a statement gets instead of its result, or a NoticeResponse that it gets too; nil: neither.
	Judge([]sqltext.Work) []byte
}

// screening is what the tracker knows for that.
type screening struct {
	refused  []byte // the error for the last message of the client, until Refuse
	replaces int    // the size of that message if it is a Query; 0: it is a Bind
}

// UseScreen makes Refuse and ChoseLevel work.
func (t *Tracker) UseScreen(screen Screen) {
	t.statements = knownStatements{screen: screen, prepared: map[sqltext.Name]preparedUse{}}
}

// referencesIn returns those of the last statement that may matter. lasts says that it may be kept for long.
func (s *knownStatements) referencesIn(text []byte, lasts bool) (all []sqltext.Work) {
	if s.screen == nil || !lasts && !s.words.screened && s.screen.OnlyWords() {
		return nil
	}
	for _, work := range sqltext.Analyze(string(text), false).Works() {
		if all = append(all, work); work.Executes != 0 {
			all = append(all, s.prepared[work.Executes].references...)
		}
	}
	return all
}

// screen takes a whole message of the client that the server will answer.
func (t *Tracker) screen(kind byte, body []byte) {
	s := &t.statements
	first, rest, _ := bytes.Cut(body, []byte{0})
	var references []sqltext.Work
	switch kind {
	case query:
		references = s.referencesIn(first, false)
	case bind:
		name, _, _ := bytes.Cut(rest, []byte{0})
		references = s.prepared[sqltext.PreparedOf(string(name))].references
	}
	if len(references) == 0 {
		return
	}
	switch message := s.screen.Judge(references); {
	case message == nil:
	case message[0] != errorResponse:
		t.requests.last().verdict = &message
	default:
		t.refuse(kind, message)
	}
}

// refuse has the last message, a Query or a Bind, fail with an ErrorResponse.
func (t *Tracker) refuse(kind byte, message []byte) {
	if t.screening = (screening{refused: message}); kind == query {
		t.screening.replaces = pgwire.MessageBytes(t.up.header[:])
	}
	t.open.spilt = true // the next leader would run what the client has sent
}

// Refuse takes the bytes that Sent has just taken, and returns what the server is to get instead.
func (t *Tracker) Refuse(sent []byte) []byte {
	s := t.screening
	if s.refused == nil {
		return sent
	}
	t.screening = screening{}
	switch {
	case s.replaces == 0:
		t.requests.push(execute, false)
		sent = slices.Concat(sent, failingExecute)
	case s.replaces <= len(sent):
		sent = slices.Concat(sent[:len(sent)-s.replaces], failingQuery)
	default: // The server has the beginning already. It fails a text that lacks its terminator.
		sent = slices.Concat(sent[:len(sent)-1], []byte{' '})
	}
	t.requests.last().verdict = &s.refused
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
