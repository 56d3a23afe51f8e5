package tracker

import (
	"bytes"
	"slices"

	"quorate/replication/sqltext"
	"quorate/sidecar/postgres/pgwire"
)

// openMax bounds the bytes that are kept of the requests which the server has not finished.
const openMax = 1 << 20

// open is what the client has sent since the server last owed nothing, without the requests that
// ReadyForQuery has answered.
type open struct {
	bytes    []byte
	dropped  int           // how many bytes of answered requests have left the slice
	messages []openMessage // the whole ones among them
	spilt    bool          // they are incomplete, or cannot be sent again: too many, or a COPY

	answered bool // the client has a part of the answer,
	tagged   bool // and a command's tag among it
	resent   bool // a second server has got them
	given    given

	// The server's announcements up to the last ReadyForQuery: the last one, and whether its transaction went on.
	announced string
	running   bool
}

// openMessage is a message of the client that matters for commands.
type openMessage struct {
	kind      byte
	end       int        // its position in the client's stream, counted like open.dropped
	statement *statement // nil: it has none, or the table lacks it
}

func (o *open) sent(b []byte) {
	if o.spilt = o.spilt || len(o.bytes)+len(b) > openMax; o.spilt {
		o.bytes, o.messages = nil, nil
		return
	}
	o.bytes = append(o.bytes, b...)
}

// whole takes the message that the bytes end with, and its statement.
func (o *open) whole(kind byte, body []byte, s *statement) {
	matters := endsRequest(kind) || kind == parse || kind == bind || kind == execute || kind == describe && bytes.HasPrefix(body, []byte("S"))
	if matters && !o.spilt {
		o.messages = append(o.messages, openMessage{kind, o.dropped + len(o.bytes), s})
	}
}

// firstEnd returns the index of the message that ends the oldest request; -1: the client has not sent it.
func (o *open) firstEnd() int {
	return slices.IndexFunc(o.messages, func(m openMessage) bool { return endsRequest(m.kind) })
}

// heardOpen takes a message that the client gets, after the tracker has seen it.
func (t *Tracker) heardOpen(kind byte) {
	o := &t.open
	if o.given.heard(kind); kind == readyForQuery {
		t.namedLock = t.namedLock && (t.status != Idle || t.Due())
		o.answered, o.tagged, o.announced, o.running = false, false, t.loss.announced, t.loss.running
	}
	switch {
	case kind == parameterStatus, kind == notification:
	case !t.Due() && t.up.between():
		clear(o.messages)
		o.bytes, o.messages, o.spilt, o.answered, o.resent = o.bytes[:0], o.messages[:0], false, false, false
		if cap(o.bytes) > keptMax || cap(o.messages) > queueKeptMax {
			o.bytes, o.messages = nil, nil
		}
	case kind != readyForQuery:
		o.answered, o.tagged, o.spilt = true, o.tagged || kind == commandComplete, o.spilt || kind == copyInResponse
	default:
		o.dropFirst()
	}
}

// dropFirst forgets the oldest request of a pipeline.
func (o *open) dropFirst() {
	last := o.firstEnd()
	if last < 0 {
		o.spilt = true
		return
	}
	end := o.messages[last].end
	clear(o.messages[:last+1])
	o.bytes, o.messages, o.dropped = o.bytes[end-o.dropped:], o.messages[last+1:], end
}

// single reports whether exactly one request is open, and the client has sent all of it.
func (o *open) single() bool {
	last := o.firstEnd()
	return last >= 0 && o.messages[last].end == o.dropped+len(o.bytes)
}

// commands returns what the open requests run. bare says that they do nothing else, such as
// describing a statement or preparing one that does not end the transaction.
func (o *open) commands() (commands []sqltext.Command, bare bool) {
	bare, bound := true, false
	for _, m := range o.messages {
		switch m.kind {
		case query, execute, functionCall:
			runs := m.statement.commands()
			if len(runs) == 0 && m.kind != query {
				runs = []sqltext.Command{sqltext.Other}
			}
			commands = append(commands, runs...)
		case parse:
			bare = bare && slices.ContainsFunc(m.statement.commands(), sqltext.Command.Ends)
		case describe:
			bare = false
		case bind:
			bare, bound = bare && !bound, true
		}
	}
	return commands, bare
}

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
