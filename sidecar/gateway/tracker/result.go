package tracker

import (
	"bytes"
	"slices"

	"quorate/sidecar/postgres/pgwire"
)

// An entry of the log may have the answer to the request that has made its transaction: see package results. The
// server's region has recorded it since the last ReadyForQuery, and the client may have got its beginning.

// given counts the messages of the open request's answer that the client has.
type given struct {
	all        int
	unfinished int // those after the last one that has finished a message of the extended protocol
}

func finishes(kind byte) bool { return kind != dataRow && kind != parameterDescription }

// heard takes the type of a message that the client gets.
func (g *given) heard(kind byte) {
	switch {
	case kind == readyForQuery:
		*g = given{}
	case kind == noticeResponse, kind == parameterStatus, kind == notification:
	case finishes(kind):
		g.all, g.unfinished = g.all+1, 0
	default:
		g.all, g.unfinished = g.all+1, g.unfinished+1
	}
}

// messagesOf divides an answer; nil: it is not a sequence of whole messages.
func messagesOf(b []byte) (messages [][]byte) {
	for len(b) > 0 {
		if len(b) < headerBytes {
			return nil
		}
		size := pgwire.MessageBytes(b)
		if !pgwire.WellFormed(b) || size > len(b) {
			return nil
		}
		messages, b = append(messages, b[:size]), b[size:]
	}
	return messages
}

// restOf returns what the client lacks of the answer to the only open request, and reports whether that fits the
// request. It counts from the end, because the gateway's own questions may have come between the request's messages.
func (t *Tracker) restOf(answer []byte) (rest []byte, fits bool) {
	messages, pending := messagesOf(answer), t.requests.pending()
	if len(messages) == 0 || len(pending) == 0 {
		return nil, false
	}
	from := t.open.given.all
	if pending[0].kind != query {
		owed := len(pending) - 1 // without Sync
		for from = len(messages); from > 0; from-- {
			if finishes(messages[from-1][0]) {
				if owed--; owed < 0 {
					break
				}
			}
		}
		from += t.open.given.unfinished
	}
	if from > len(messages) {
		return nil, false
	}
	trial := t.requests
	trial.queue = slices.Clone(trial.queue)
	for _, m := range messages[from:] {
		trial.answer(m[0])
	}
	trial.answer(readyForQuery)
	return bytes.Join(messages[from:], nil), !trial.due()
}
