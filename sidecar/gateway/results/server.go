package results

import (
	"bytes"
	"slices"

	"quorate/replication/sqlnotice"
	"quorate/replication/sqltext"
	"quorate/sidecar/gateway/serverconn"
	"quorate/sidecar/gateway/tracker"
	"quorate/sidecar/postgres/pgwire"
)

// Wanted implements serverconn.Handler.
func (x *exchange) Wanted(kind byte) int {
	switch r := &x.request; {
	case r.open && !r.spoilt:
		return answerBytesMax
	case kind == pgwire.NoticeResponse, kind == pgwire.ErrorResponse:
		return serverconn.HeadBytes
	}
	return 0
}

// Received implements serverconn.Handler.
func (x *exchange) Received(out []byte, m *serverconn.Message) []byte {
	message, r := m.Head, &x.request
	switch {
	case !m.Tail:
		r.holding = false
	case r.holding:
		m.Head = nil
		return r.hold(out, message)
	default:
		return out
	}
	switch kind, body := message[0], message[pgwire.HeaderBytes:]; kind {
	case pgwire.ReadyForQuery:
		if r.open && (!m.Done || m.Answers < r.first) && !x.conn.Requests.Unmatched() { // it answers a Sync within a COPY that has failed
			break
		}
		if r.open && r.xid != 0 {
			x.writers.add(r.runs)
		}
		out, r.open = r.releaseAll(out), false
		x.advance()
	case pgwire.Notification, pgwire.ParameterStatus: // the server sends them between two transactions
		out = r.releaseAll(out)
	case pgwire.NoticeResponse:
		if !x.overtakes(body) && !r.undescribed() {
			out = r.release(out)
		}
	case pgwire.ErrorResponse:
		if string(pgwire.Field(body, 'V')) != "ERROR" { // the session ends, and what is held may have been committed
			break
		}
		if r.undescribed() && !r.cut {
			r.held = r.held[:0]
		}
		out, r.tag, r.spoilt = r.release(out), r.tag[:0], r.spoilt || r.open
	case pgwire.CloseComplete:
		if l := &x.leftover; m.Done && m.Answers == l.closing {
			l.closing, m.Head = 0, nil
			return out
		}
		fallthrough
	default:
		if r.open {
			m.Head = nil
			return r.take(out, message, m.Whole)
		}
	}
	if r.cut { // nothing can overtake within a message
		out = r.release(out)
	}
	return out
}

// overtakes takes a notice, and reports whether it is for the gateway or tells of the end of the session.
func (x *exchange) overtakes(body []byte) bool {
	code := pgwire.Field(body, 'C')
	if string(code) == sqlnotice.Announcement || string(code) == sqlnotice.TagSent {
		xid := tracker.XidOf(string(pgwire.Field(body, 'M')))
		if r := &x.request; r.open {
			r.spoilt, r.xid = r.spoilt || r.xid != 0 && r.xid != xid, xid
		}
		x.announced = max(x.announced, xid)
	}
	return bytes.HasPrefix(code, []byte(sqlnotice.StatePrefix)) || bytes.HasPrefix(code, []byte("57P0"))
}

// undescribed reports whether the server would not have described the rows yet. For a Query that changes rows it does
// so when the statement has run.
func (r *request) undescribed() bool {
	return r.open && r.simple && r.runs.access == sqltext.WritesRows && !r.hasRows && r.done < r.sent
}

// take is Received for a part of the open request's answer.
func (r *request) take(out, message []byte, whole bool) []byte {
	kind, asked := message[0], r.done < r.flushed
	holds := r.early && !asked
	switch kind {
	case pgwire.ParseComplete, pgwire.BindComplete, pgwire.CloseComplete, pgwire.NoData, pgwire.RowDescription,
		pgwire.CommandComplete, pgwire.EmptyQueryResponse, pgwire.PortalSuspended:
		r.done++
	case pgwire.DataRow:
		r.hasRows = true
	case pgwire.ParameterDescription:
	default: // of a COPY, after which the server waits for the client
		r.spoilt, holds = true, false
	}
	if r.simple && (kind == pgwire.ParseComplete || kind == pgwire.BindComplete || kind == pgwire.NoData) {
		return out
	}
	if r.spoilt = r.spoilt || !whole || len(r.answer)+len(message) > answerBytesMax; !r.spoilt {
		r.answer = append(r.answer, message...)
	}
	switch {
	case r.simple && kind == pgwire.CommandComplete:
		r.tag = append(r.tag, message...)
		return out
	case !holds:
		return append(r.release(out), message...)
	}
	r.holding = !whole
	return r.hold(out, message)
}

// hold adds to what is held, and appends to a copy of out what the server would have sent because its buffer is full.
func (r *request) hold(out, b []byte) []byte {
	r.held = append(r.held, b...)
	if full := (len(r.held) - 1) / bufferBytes * bufferBytes; full > 0 {
		out, r.held, r.cut = slices.Concat(out, r.held[:full]), slices.Clone(r.held[full:]), true
	}
	return out
}

// release appends what is held to a copy of out.
func (r *request) release(out []byte) []byte {
	if len(r.held) > 0 {
		out, r.held, r.cut = slices.Concat(out, r.held), r.held[:0], false
	}
	return out
}

// releaseAll is release after the commit.
func (r *request) releaseAll(out []byte) []byte {
	r.held, r.tag = append(r.held, r.tag...), r.tag[:0]
	return r.release(out)
}
