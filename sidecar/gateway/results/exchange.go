package results

import (
	"crypto/cipher"
	"sync/atomic"

	"quorate/replication/entry"
	"quorate/sidecar/gateway/serverconn"
	"quorate/sidecar/gateway/tracker"
)

const (
	// answerBytesMax bounds an answer with its descriptions. It leaves a row about 1 kB beside those of 30 columns.
	answerBytesMax = 2 << 10
	// bufferBytes is the size of the buffer in which PostgreSQL keeps an answer. It sends the buffer when more is to go in.
	bufferBytes = 8 << 10
)

// exchange follows a session as far as this package needs. It implements serverconn.Handler, and Conn.Mu guards it.
type exchange struct {
	conn  *serverconn.Conn
	board *Board
	tag   entry.Tag
	aead  cipher.AEAD

	unsynced    bool    // the client has sent a part of a request
	announced   uint64  // the highest id of a transaction of the session
	request     request // the last one that the server has begun, of those that are followed
	next        request // one that the client has sent behind others, as a pool does behind its reset
	leftover    leftover
	writers     writers
	indifferent *atomic.Bool // see Board.Watch
	defines     bool         // the session may have created a routine or a rule that is not, of which that tells too late
}

// leftover is the unnamed statement that a simple query has left because it was sent as Parse. A Query leaves none.
// So it is closed before the client could use it.
type leftover struct {
	exists  bool
	closing uint64 // the number of the message that closes it; 0: none is under way
}

// request is one that began while the session was not known to be in a transaction block.
type request struct {
	open   bool   // ReadyForQuery has yet to answer it
	synced bool   // the client has sent all of it
	first  uint64 // the number of its first message

	// These count its messages that have an answer: all, those before the client's last Flush, and the finished ones.
	sent, flushed, done int

	binds, executes bool
	runs            statement // all that it binds, taken together
	early           bool      // the server sends its answer before the commit
	simple          bool      // it is a Query that the server has got as Parse, Bind, Describe and Execute

	before  uint64 // exchange.announced when it began
	xid     uint64 // of its transaction
	answer  []byte
	spoilt  bool // the answer is of no use: it is too long, or has an error or several transactions
	hasRows bool

	held    []byte // what the server would still have in its buffer
	cut     bool   // that may begin within a message
	holding bool   // the last message has gone there, and so does its tail
	tag     []byte // the CommandComplete of a simple query, which the server would send only after the commit
}

// begin follows the answer to a request.
func (x *exchange) begin(r request) {
	last := &x.request
	r.before, r.answer, r.held, r.tag = x.announced, last.answer[:0], last.held[:0], last.tag[:0]
	x.request = r
}

// sending returns the newest request that is followed.
func (x *exchange) sending() *request {
	if x.next.open {
		return &x.next
	}
	return &x.request
}

// advance takes a ReadyForQuery, after which the server may begin the next request.
func (x *exchange) advance() {
	switch head := x.conn.Requests.Head(); {
	case !x.next.open, head != 0 && head < x.next.first && !x.conn.Requests.Unmatched():
		return
	case head == x.next.first:
		x.next.spoilt = x.conn.Status != tracker.Idle // an earlier request has opened a block
		x.begin(x.next)
	}
	x.next = request{}
}

// pending reports whether the server is about to send the rest of an answer that may go into the log.
func (r *request) pending() bool { return r.open && r.early && !r.spoilt && r.done < r.sent }

// expects reports whether the answer for a transaction that has committed is still on its way.
func (x *exchange) expects(xid uint64) bool {
	return x.request.pending() && xid > x.request.before || x.next.pending() && xid > x.announced
}

// answerFor returns the answer of the request that has made a transaction, without ReadyForQuery; nil: it is not known.
func (x *exchange) answerFor(xid uint64) []byte {
	if r := &x.request; r.early && !r.spoilt && r.done == r.sent && r.xid == xid {
		return r.answer
	}
	return nil
}
