package earlycommit

import (
	"bytes"

	"quorate/replication/sqlnotice"
	"quorate/sidecar/gateway/tracker"
	"quorate/sidecar/postgres/pgwire"
)

// headBytes is as much of an error or a notice as has its severity, its code and a transaction's id.
const headBytes = 512

// Types of the server's messages.
const (
	commandComplete = pgwire.CommandComplete
	copyData        = pgwire.CopyData
	dataRow         = pgwire.DataRow
	errorResponse   = pgwire.ErrorResponse
	noticeResponse  = pgwire.NoticeResponse
	notification    = pgwire.Notification
	readyForQuery   = pgwire.ReadyForQuery

	// descriptions report no data and no outcome: ParseComplete, BindComplete, CloseComplete, NoData,
	// ParameterDescription, RowDescription, and the three that begin a COPY.
	descriptions = "123ntTGHW"
)

// gate follows the server's messages, and decides which must wait. It has no clock or connection.
type gate struct {
	left     int  // bytes of the current message that are still to come,
	dropping bool // which the client does not get
	awaited  int  // of the next bytes, so many had arrived before a wait that ended well

	inBlock bool   // the server is known to be between BEGIN and its end
	inRows  bool   // the last message was a row
	over    bool   // the last message has reported the end of a transaction
	asked   bool   // a transaction has asked to commit early since the session was last idle
	id      string // of the running transaction, once it has written
}

// stop says why scan went no further.
type stop int

const (
	needsMore stop = iota // of the server
	needsWait
	dropped // the bytes are not for the client
	wasAsked
	wasGranted
)

// policy says which transactions are held.
type policy int

const (
	holdNone  policy = iota
	holdAsked        // only those that have asked to commit early
	holdAll
	holdResults // also within a transaction: a commit that has waited may be in doubt, see package doubt
)

// scan takes the next bytes of the server, and returns how many of them it is done with. They are for the
// client, unless the result is dropped.
func (g *gate) scan(b []byte, p policy) (n int, why stop) {
	defer func() { g.awaited = max(g.awaited-n, 0) }()
	if g.left > 0 && g.dropping {
		n = min(g.left, len(b))
		g.left -= n
		return n, dropped
	}
	for {
		body := min(g.left, len(b)-n)
		g.left, n = g.left-body, n+body
		kind, head, size := next(b[n:])
		if size == 0 {
			return n, needsMore
		}
		if n >= g.awaited && (p == holdAll || p == holdAsked && g.asked) && g.holds(kind, head) {
			return n, needsWait
		}
		if n >= g.awaited && p == holdResults && mayHaveData(kind, head) {
			return n, needsWait
		}
		g.left, g.dropping = size, kind == noticeResponse && sqlnotice.AsksEarly(pgwire.Field(head, 'C'), pgwire.Field(head, 'M'))
		if g.dropping {
			if g.asked = true; string(pgwire.Field(head, 'M')) == "early" {
				return n, wasGranted
			}
			return n, wasAsked
		}
		g.passed(kind, head)
	}
}

// next returns the message with which b begins, and as much of its body as the gate reads. size is 0 if
// that has not arrived.
func next(b []byte) (kind byte, head []byte, size int) {
	if len(b) < pgwire.HeaderBytes {
		return 0, nil, 0
	}
	kind, size = b[0], pgwire.MessageBytes(b)
	switch kind {
	case commandComplete, readyForQuery, errorResponse, noticeResponse:
		end := min(size, headBytes)
		if len(b) < end {
			return 0, nil, 0
		}
		head = b[pgwire.HeaderBytes:end]
	}
	return kind, head, size
}

// holds reports whether a message may tell of an early commit, the session's own or another one.
//
// Within a transaction block, results count only when the transaction ends, so only its end and errors
// are held. Outside one, the server commits without saying when, and everything is held. Of a run of rows
// only the first is, so that a large result does not wait once for each buffer: the statement's end follows.
func (g *gate) holds(kind byte, head []byte) bool {
	switch kind {
	case notification:
		return true
	case errorResponse:
		return string(pgwire.Field(head, 'V')) != "FATAL"
	case readyForQuery:
		return isIdle(head) && !g.over
	case commandComplete:
		return endsBlock(head) || !g.inBlock && !beginsBlock(head)
	case dataRow, copyData:
		return !g.inBlock && !g.inRows
	case noticeResponse:
		return !g.inBlock && !bytes.HasPrefix(pgwire.Field(head, 'C'), []byte(sqlnotice.StatePrefix)) // those are for the gateway
	}
	return !g.inBlock && bytes.IndexByte([]byte(descriptions), kind) < 0
}

// mayHaveData reports whether a message may tell anything of the database. The notices that do not are
// those for the gateway, and the last words of a server that crashes.
func mayHaveData(kind byte, head []byte) bool {
	if kind == noticeResponse {
		code := pgwire.Field(head, 'C')
		return !bytes.HasPrefix(code, []byte(sqlnotice.StatePrefix)) && !bytes.HasPrefix(code, []byte("57P0"))
	}
	return kind != errorResponse || string(pgwire.Field(head, 'V')) != "FATAL"
}

// passed takes a message that leaves.
func (g *gate) passed(kind byte, head []byte) {
	g.inRows, g.over = kind == dataRow || kind == copyData, kind == errorResponse
	switch kind {
	case noticeResponse:
		if string(pgwire.Field(head, 'C')) == sqlnotice.Announcement {
			g.id = string(pgwire.Field(head, 'M'))
		}
	case readyForQuery:
		if g.inBlock = !isIdle(head); !g.inBlock {
			g.asked, g.id = false, ""
		}
	case commandComplete:
		switch {
		case beginsBlock(head):
			g.inBlock = true
		case endsBlock(head): // perhaps with AND CHAIN, or only to a savepoint
			g.inBlock, g.over = false, true
			if bytes.HasPrefix(head, []byte("COMMIT")) {
				g.id = ""
			}
		}
	}
}

// overtake returns the first announcement in the bytes that are held, if the gateway knows of no transaction that has
// written. Were the session lost without it, the client would repeat what may have been committed. It passes again in its turn.
func (g *gate) overtake(held []byte) []byte {
	if g.id != "" {
		return nil
	}
	message := announcement(held)
	if message != nil {
		_, head, _ := next(message)
		g.id = string(pgwire.Field(head, 'M'))
	}
	return message
}

// announcement returns the first message of held that has a transaction's id; nil: there is none.
func announcement(held []byte) []byte {
	return first(held, func(kind byte, head []byte) bool {
		return kind == noticeResponse && string(pgwire.Field(head, 'C')) == sqlnotice.Announcement
	})
}

// endsRequest reports whether held has the end of an answer.
func endsRequest(held []byte) bool {
	return first(held, func(kind byte, _ []byte) bool { return kind == readyForQuery }) != nil
}

// first returns the first whole message of b that matches.
func first(b []byte, matches func(kind byte, head []byte) bool) []byte {
	for kind, head, size := next(b); size > 0 && size <= len(b); kind, head, size = next(b) {
		if matches(kind, head) {
			return b[:size]
		}
		b = b[size:]
	}
	return nil
}

func isIdle(status []byte) bool { return len(status) == 0 || status[0] == tracker.Idle }

func beginsBlock(tag []byte) bool {
	return string(tag) == "BEGIN\x00" || string(tag) == "START TRANSACTION\x00"
}

func endsBlock(tag []byte) bool {
	return bytes.HasPrefix(tag, []byte("COMMIT")) || bytes.HasPrefix(tag, []byte("ROLLBACK")) || bytes.HasPrefix(tag, []byte("PREPARE TRANSACTION"))
}
