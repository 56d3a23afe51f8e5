package tracker

import (
	"slices"

	"quorate/replication/sqltext"
	"quorate/sidecar/gateway/prepared"
)

// request is a message of the client that the server has not finished.
type request struct {
	kind         byte
	own          bool // the gateway has sent it, and the client gets no answer but an error
	rollback     bool // see lostBlock.sent
	bindsUnnamed bool // it is a Bind of the unnamed statement

	number  uint64          // counted from 1 in each session
	end     uint64          // requests.bytes with it
	target  prepared.Target // what a Parse, a Bind, a Describe or an Execute names
	verdict *[]byte         // the Screen's message; nil: it had none

	// These are used only with Options.Keeps.
	steps  []sqltext.Step // the steps of a Query
	values []byte         // the body of a Bind after its names, if that may be needed
}

// requestsMax bounds the queue. Backlogged stops a client long before.
const requestsMax = 1 << 20

// requests mirrors the loop in which a backend reads messages (PostgresMain).
type requests struct {
	queue []request
	first int    // index of the request that the server works on
	sent  uint64 // the number of the last one
	bytes uint64 // of all messages of the client, if a Tracker has seen them

	answered  bool // the Query or FunctionCall at the head has had a result or an error
	executed  bool // a portal was bound or run since the last ReadyForQuery
	skipping  bool // after an error the server discards messages up to the next Sync
	unmatched bool // an answer has fitted no request, or the queue is full

	// A server in COPY FROM STDIN ignores Sync. If the COPY fails, the protocol does not say how many of
	// those the server had read by then: it answers the others.
	copying     bool // the client has yet to end the COPY
	ignored     int  // Syncs within the running COPY
	maybeSynced int  // ReadyForQuery that may come without a request
}

func (q *requests) pending() []request { return q.queue[q.first:] }

// head returns the request that the server works on; kind 0: there is none.
func (q *requests) head() request {
	if q.first == len(q.queue) {
		return request{}
	}
	return q.queue[q.first]
}

func (q *requests) last() *request { return &q.queue[len(q.queue)-1] }

func (q *requests) pop() {
	q.first, q.answered = q.first+1, false
	for endsCopy(q.head().kind) { // ignored outside a COPY
		q.first++
	}
	if q.first*2 >= len(q.queue) {
		q.queue, q.first = slices.Delete(q.queue, 0, q.first), 0
	}
	if len(q.queue) == 0 && cap(q.queue) > queueKeptMax {
		q.queue = nil
	}
}

func endsCopy(kind byte) bool { return kind == copyDone || kind == copyFail }

// endsRequest reports whether the server answers a message with ReadyForQuery.
func endsRequest(kind byte) bool { return kind == syncMessage || kind == query || kind == functionCall }

// push takes a whole message of the client, and returns its number; 0: the server will not answer it.
func (q *requests) push(kind byte) (number uint64) {
	switch {
	case kind == flush || kind == copyData || kind == terminate || q.unmatched:
	case q.copying && kind == syncMessage:
		q.ignored++
	case q.copying && endsCopy(kind):
		q.copying = false
	case endsCopy(kind) && q.head().kind == 0:
	case q.skipping && q.maybeSynced == 0 && q.head().kind == 0 && kind != syncMessage:
	case len(q.queue) >= requestsMax, q.mayStaySilent() && q.full():
		q.unmatched = true
	default:
		q.sent++
		q.queue = append(q.queue, request{kind: kind, number: q.sent, end: q.bytes})
		return q.sent
	}
	return 0
}

// answer takes the type of a message of the server, and returns the request that it has finished or
// failed; kind 0: none.
func (q *requests) answer(kind byte) (done request) {
	head := q.head()
	finishes := func(of byte) request {
		if head.kind != of || q.skipping {
			q.unmatched = true
			return request{}
		}
		q.executed = q.executed || of == bind || of == execute
		q.maybeSynced = 0
		q.pop()
		return head
	}
	switch kind {
	case parseComplete:
		return finishes(parse)
	case bindComplete:
		return finishes(bind)
	case closeComplete:
		return finishes(closeObject)
	case rowDescription, noData:
		if head.kind != query {
			return finishes(describe)
		}
	case commandComplete, emptyQuery, portalSuspended, functionResult:
		q.ignored = 0
		if head.kind != query && head.kind != functionCall {
			return finishes(execute)
		}
		q.answered, q.maybeSynced = true, 0
	case copyInResponse:
		q.beginCopy()
	case errorResponse:
		return q.fail()
	case readyForQuery:
		return q.ready()
	}
	return request{}
}

// beginCopy takes what the client has sent ahead as a part of the COPY.
func (q *requests) beginCopy() {
	if q.head().kind == 0 {
		q.unmatched = true
		return
	}
	from := q.first + 1
	to := from
	for to < len(q.queue) && q.queue[to].kind == syncMessage {
		to++
	}
	q.ignored, q.maybeSynced, q.copying = to-from, 0, to == len(q.queue)
	if !q.copying && endsCopy(q.queue[to].kind) {
		to++
	}
	q.queue = slices.Delete(q.queue, from, to)
}

func (q *requests) fail() request {
	head := q.head()
	q.maybeSynced, q.ignored, q.copying = q.ignored, 0, false
	if head.kind == 0 || endsRequest(head.kind) || q.skipping {
		q.answered = true // ReadyForQuery follows, unless the session ends
		return request{}
	}
	q.skipping = true
	q.pop()
	for q.maybeSynced == 0 && q.head().kind != 0 && q.head().kind != syncMessage {
		q.pop()
	}
	return head
}

func (q *requests) ready() request {
	head, skipping := q.head(), q.skipping
	q.skipping, q.executed = false, false
	switch {
	case head.kind == syncMessage, endsRequest(head.kind) && q.answered && !skipping:
		q.pop()
		return head
	case q.maybeSynced == 0:
		q.unmatched = true
	case skipping && slices.ContainsFunc(q.pending(), func(r request) bool { return r.kind == syncMessage }):
		q.unmatched = true // the requests before that Sync were skipped, or will be run
	default:
		q.maybeSynced--
	}
	return request{}
}

// due reports whether the server owes an answer, or waits for a Sync to finish something.
func (q *requests) due() bool { return q.head().kind != 0 || q.executed || q.skipping || q.unmatched }

// Requests matches answers with messages as a Tracker does, for those who need nothing else of a session. Messages that the
// server answers have numbers, from 1 on. The zero value is that of a session which has just logged in.
type Requests struct{ q requests }

// Next returns the number of the next such message.
func (r *Requests) Next() uint64 { return r.q.sent + 1 }

// Sent takes the type of a message that the server gets, and returns its number; 0: the server will not answer it.
func (r *Requests) Sent(kind byte) uint64 { return r.q.push(kind) }

// Received takes the type of a message of the server, and returns the number of the one that it has finished or failed; 0: none.
func (r *Requests) Received(kind byte) uint64 { return r.q.answer(kind).number }

// Head returns the number of the message that the server works on; 0: there is none.
func (r *Requests) Head() uint64 { return r.q.head().number }

// Due reports whether the server owes an answer, or waits for a Sync to finish something.
func (r *Requests) Due() bool { return r.q.due() }

// Reads reports whether the server will take the next message as a request, as far as its answers show: it neither skips
// messages after an error, nor waits for the data of a COPY.
func (r *Requests) Reads() bool { return !r.q.skipping && !r.q.copying && !r.q.unmatched }

// Unmatched reports whether an answer has fitted no message. Then none is matched any more.
func (r *Requests) Unmatched() bool { return r.q.unmatched }
