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
	bytes []byte
	ends  []int // where in them each request ends
	spilt bool  // they are incomplete, or cannot be sent again: too many, or a COPY

	answered bool // the client has a part of the answer,
	tagged   bool // and a command's tag among it
	resent   bool // a second server has got them
	given    given

	// The server's announcements up to the last ReadyForQuery: the last one, and whether its transaction went on.
	announced string
	running   bool
}

func (o *open) sent(b []byte) {
	if o.spilt = o.spilt || len(o.bytes)+len(b) > openMax; o.spilt {
		o.bytes, o.ends = nil, nil
		return
	}
	o.bytes = append(o.bytes, b...)
}

// whole takes the type of the message that the bytes end with.
func (o *open) whole(kind byte) {
	if endsRequest(kind) && !o.spilt {
		o.ends = append(o.ends, len(o.bytes))
	}
}

// heardOpen takes a message that the client gets, after the tracker has seen it.
func (t *Tracker) heardOpen(kind byte) {
	o := &t.open
	if o.given.heard(kind); kind == readyForQuery {
		t.stakes.named = t.stakes.named && (t.status != Idle || t.Due())
		o.answered, o.tagged, o.announced, o.running = false, false, t.loss.announced, t.loss.running
	}
	switch {
	case kind == parameterStatus, kind == notification:
	case !t.Due() && t.up.between():
		o.bytes, o.ends, o.spilt, o.answered, o.resent = o.bytes[:0], o.ends[:0], false, false, false
		if cap(o.bytes) > keptMax {
			o.bytes = nil
		}
	case kind != readyForQuery:
		o.answered, o.tagged, o.spilt = true, o.tagged || kind == commandComplete, o.spilt || kind == copyInResponse
	case len(o.ends) == 0:
		o.spilt = true
	default:
		o.dropFirst()
	}
}

// dropFirst forgets the oldest request of a pipeline.
func (o *open) dropFirst() {
	n := o.ends[0]
	o.bytes, o.ends = o.bytes[n:], o.ends[1:]
	for i := range o.ends {
		o.ends[i] -= n
	}
}

// single reports whether exactly one request is open, and the client has sent all of it.
func (o *open) single() bool { return len(o.ends) == 1 && o.ends[0] == len(o.bytes) }

// openCommands returns what the open requests run. bare says that they do nothing else, such as
// describing a statement or preparing one that does not end the transaction.
func (t *Tracker) openCommands() (commands []sqltext.Command, bare bool) {
	texts, portals := map[uint64]string{}, map[uint64][]sqltext.Command{}
	bare = true
	for b := t.open.bytes; len(b) >= headerBytes; {
		size := min(len(b), pgwire.MessageBytes(b))
		kind, body := b[0], b[headerBytes:size]
		b = b[size:]
		first, rest, _ := bytes.Cut(body, []byte{0})
		switch kind {
		case query:
			commands = append(commands, t.commands(string(first))...)
		case functionCall:
			commands = append(commands, sqltext.Other)
		case parse:
			text := parsed(body).Text
			texts[nameDigest(first)] = text
			bare = bare && slices.ContainsFunc(t.commands(text), sqltext.Command.Ends)
		case describe:
			bare = bare && !bytes.HasPrefix(body, []byte("S"))
		case bind:
			text, known := texts[nameDigest(rest)]
			if !known {
				text = t.textOf(nameDigest(rest))
			}
			bare = bare && len(portals) == 0
			portals[nameDigest(first)] = t.commands(text)
		case execute:
			runs := portals[nameDigest(first)]
			if len(runs) == 0 { // it is empty, or was bound by an earlier request
				runs = []sqltext.Command{sqltext.Other}
			}
			commands = append(commands, runs...)
		}
	}
	return commands, bare
}

// textOf returns that of a prepared statement, by the digest of its name; empty: it is not known.
func (t *Tracker) textOf(key uint64) string {
	if key == 0 {
		return parsed(t.unnamed.parse).Text
	}
	if s := t.memory.journal.statements[key]; s != nil {
		return s.Text
	}
	return ""
}
