package tracker

import "quorate/sidecar/postgres/pgwire"

// Each open request takes memory, in the client's region and in the server's. So the gateway stops reading a client that
// is far ahead of its server, and the rest of the pipeline waits in the client's socket.

const (
	// BacklogMax bounds the bytes of the requests behind the one that the server works on. That one does not count,
	// because it may be a COPY that waits for the client.
	BacklogMax = 2 << 20
	// requestBytes is what each of them counts beside its message.
	requestBytes = 128
	// queueKeptMax is the largest queue that outlasts its requests.
	queueKeptMax = 256
)

var flushMessage = pgwire.Frame(flush, nil)

// full reports whether the backlog has reached its bound.
func (q *requests) full() bool {
	if len(q.queue)-q.first < 2 {
		return false
	}
	head, last := &q.queue[q.first], q.last()
	return (last.number-head.number)*requestBytes+last.end-head.end >= BacklogMax
}

// mayStaySilent reports whether the server may skip all open requests without a word, after a COPY that has failed.
func (q *requests) mayStaySilent() bool { return q.skipping && q.head().kind != syncMessage }

// Backlogged reports whether Sent takes nothing until the server has answered more. The server will, if it gets Prompt.
func (t *Tracker) Backlogged() bool {
	q := &t.requests
	return q.full() && t.up.between() && !q.unmatched && !q.mayStaySilent()
}

// Prompt returns what the server must get behind the requests of a session that is Backlogged. Without a Flush, it would
// keep their answers in its buffer until it hears more of the client.
func (t *Tracker) Prompt() []byte {
	if endsRequest(t.requests.last().kind) {
		return nil
	}
	if t.options.Keeps {
		t.open.sent(flushMessage)
	}
	return flushMessage
}
