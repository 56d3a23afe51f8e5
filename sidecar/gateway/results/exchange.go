package results

import "sync/atomic"

const (
	// answerBytesMax bounds an answer with its descriptions. It leaves a row about 1 kB beside those of 30 columns.
	answerBytesMax = 2 << 10
	// statementBytesMax is as much of a statement as is awaited. A longer simple query reaches the server as it is.
	statementBytesMax = 64 << 10
	// headBytes has the names in a Bind, and the severity, the code and a transaction's id in a notice.
	headBytes = 512
)

// idle is the status outside a transaction block.
const idle = 'I'

// exchange follows a session as far as this package needs. It has no clock or connection.
type exchange struct {
	up, down stream

	// If the server ignores a message that it would have answered with ReadyForQuery, as it does with a Sync within
	// COPY, the session never counts as idle again. Its requests then pass as they are.
	asked, answered uint64
	unsynced        bool // the client has sent a part of another request
	status          byte

	announced    uint64 // the highest id of a transaction of the session
	statements   statements
	request      request
	leftover     leftover
	keepsQueries *atomic.Bool // see Board.KeepQueries
	defines      bool         // the session may have created a reason for that, of which the Board hears too late
}

// leftover is the unnamed statement that a simple query has left because it was sent as Parse. A Query leaves none.
// So it is closed before the client could use it.
type leftover struct {
	exists  bool
	closing bool   // the server has yet to confirm that,
	after   uint64 // after so many ReadyForQuery
}

// request is the last one that began while the session was idle.
type request struct {
	open   bool // ReadyForQuery has yet to answer it
	synced bool // the client has sent all of it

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

	held []byte // what the server would still have in its buffer
	tag  []byte // the CommandComplete of a simple query, which the server would send only after the commit
}

// begin follows a new request.
func (x *exchange) begin() {
	r := &x.request
	*r = request{open: true, before: x.announced, answer: r.answer[:0], held: r.held[:0], tag: r.tag[:0]}
}

// pending reports whether the server is about to send the rest of an answer that may go into the log.
func (r *request) pending() bool { return r.open && r.early && !r.spoilt && r.done < r.sent }

// expects reports whether the answer for a transaction that has committed is still on its way.
func (x *exchange) expects(xid uint64) bool { return x.request.pending() && xid > x.request.before }

// answerFor returns the answer of the request that has made a transaction, without ReadyForQuery; nil: it is not known.
func (x *exchange) answerFor(xid uint64) []byte {
	if r := &x.request; r.early && !r.spoilt && r.done == r.sent && r.xid == xid {
		return r.answer
	}
	return nil
}
