package tracker

import (
	"bytes"
	"encoding/binary"
	"slices"

	"quorate/replication/sqlnotice"
	"quorate/replication/sqltext"
	"quorate/sidecar/postgres/pgwire"
)

// Event is what the gateway has to do after it has passed on the bytes that Received returns.
type Event int

// The events.
const (
	// More: read on.
	More Event = iota
	// Await: wait as Wait says, call Awaited, and give the rest to Received again.
	Await
	// Malformed: end the session, because this is not PostgreSQL's protocol.
	Malformed
)

// WholeMax is the length up to which a message is kept until it is whole. So the client can be told
// why its session ends, even within a result. A notice may be longer, because it quotes the functions
// and statements that it comes from; what counts is in its beginning.
const WholeMax = 16 << 10

// outbound is the server's stream.
type outbound struct {
	position uint64 // of the next message
	left     int    // bytes of the current message that are still to come,
	dropped  bool   // which the client does not get
	begun    bool   // a message has begun, of which the client has nothing yet

	away        bool   // see Detach
	failed      bool   // the last message was an error
	struck      bool   // the server has said that it ends the session in the middle of a COMMIT
	discarded   bool   // the last command was DISCARD ALL,
	discardedBy uint64 // in this request

	process, known uint32 // the number of the server's process, and the one that the client knows
}

func (out *outbound) between() bool { return out.left == 0 && !out.begun }

// Received takes what the server sends. It returns what the client is to get, and the rest, which the
// next call must begin with. b is changed.
func (t *Tracker) Received(b []byte) (pass, rest []byte, e Event) {
	out := &t.down
	out.begun = false
	for at := 0; at < len(b); {
		if out.left > 0 {
			n := min(out.left, len(b)-at)
			if out.left -= n; out.dropped {
				b = append(b[:at], b[at+n:]...)
			} else {
				at += n
			}
			continue
		}
		message := b[at:]
		if len(message) < headerBytes {
			out.begun = true
			return b[:at], message, More
		}
		kind, size := message[0], pgwire.MessageBytes(message)
		if !pgwire.WellFormed(message) || kind == readyForQuery && size != headerBytes+1 {
			t.requests.unmatched = true
			return b[:at], nil, Malformed
		}
		if len(message) < size && (size <= WholeMax || (kind == noticeResponse || kind == notification) && len(message) < WholeMax) {
			out.begun = true
			return b[:at], message, More
		}
		body := message[headerBytes:min(size, len(message))]
		drop := out.away && kind != notification && kind != parameterStatus || t.Muted(kind, body)
		drop = drop || t.ownAnswer(kind, body, len(message) >= size)
		if kind == noticeResponse && !drop {
			drop = t.notice(body)
		}
		t.gate.unannounced = t.gate.unannounced || kind == commandComplete && writesUnannounced(body, t.options.Writes)
		d := t.doubt()
		if t.goesOn(kind, body, message[min(size, len(message)):]) {
			d = certain
		}
		if !drop && t.gate.holds(kind, body, out.position, d) {
			t.wait = Wait{Applied: t.gate.needsApplied(d), Cancelled: t.mayBeCancelled()}
			t.heldTo, out.begun = out.position+uint64(len(message)), true
			return b[:at], message, Await
		}
		out.position += uint64(size)
		whole := len(message) >= size
		drop = drop || whole && t.withholds(kind, message[:size])
		var instead []byte
		if t.lostBlock.active && !drop && whole {
			instead = t.lostBlock.reword(t.requests.head(), message[:size])
		}
		if (t.screen != nil || t.guard != nil) && !drop && whole && instead == nil {
			instead = t.screened(message[:size])
		}
		if !drop {
			hidden := t.catchesUp(kind, body)
			t.answer(kind, body, whole)
			drop = hidden || t.beginsTurn(kind, body)
		}
		if kind == errorResponse && !drop && whole && instead == nil {
			if instead = t.withReason(message[:size]); instead == nil {
				instead = t.withHint(message[:size])
			}
		}
		if kind == commandComplete && !drop && whole && instead == nil {
			instead = t.warned(message[:size])
		}
		if instead != nil {
			b, size = slices.Concat(b[:at], instead, message[size:]), len(instead)
		}
		out.left, out.dropped = size, drop
	}
	return b, nil, More
}

// goesOn reports whether a message is the tag of a statement after which its query string ran another one,
// as the next bytes show. Only COMMIT commits there.
func (t *Tracker) goesOn(kind byte, tag, next []byte) bool {
	return kind == commandComplete && !isCommit(tag) && t.requests.head().kind == query && len(next) > 0 && (next[0] == rowDescription || next[0] == commandComplete)
}

// notice takes a notice, and reports whether it is for the gateway alone.
func (t *Tracker) notice(body []byte) (own bool) {
	switch code := string(pgwire.Field(body, 'C')); {
	case code == sqlnotice.Announcement:
		t.id = string(pgwire.Field(body, 'M'))
		t.lastID, t.loss.announced, t.loss.running = t.id, t.id, true
	case code == sqlnotice.TagSent:
		t.loss.announced, t.loss.running = string(pgwire.Field(body, 'M')), true
	case code == sqlnotice.LeftWaiting:
		t.gate.owe(string(pgwire.Field(body, 'M')) == "remote_apply")
	case code == sqlnotice.Unmuted:
		t.unmuted = true
	case code == "57P01":
		t.down.struck = true
		return t.unmuted
	case code == "01000" && bytes.Contains(body, waitCancelled): // by the client, the sidecar, a timeout or another session
		t.gate.owe(true)
	case code == "01000" && (t.limits.CancelWarning || !bytes.HasSuffix(body, []byte{0, 0})) && (t.options.Writes || t.id != ""):
		// It may be that warning too: the function's name comes last, after a context of any length.
		t.gate.owe(true)
		return false
	default:
		return t.unmuted && !t.usage.mayMute && string(pgwire.Field(body, 'V')) == "WARNING"
	}
	return true
}

// answer takes a message that the client gets.
func (t *Tracker) answer(kind byte, body []byte, whole bool) {
	out := &t.down
	out.failed = kind == errorResponse
	head := t.requests.head()
	if kind == commandComplete {
		out.discardedBy = head.number
	}
	done := t.requests.answer(kind)
	t.heardOfStatements(&head, done.kind != 0, kind, body, whole)
	if t.options.Keeps {
		t.follow(&head, kind, body)
		defer t.heardOpen(kind)
	}
	if t.gate.passed(kind, body) {
		if t.options.Keeps && t.loss.running {
			t.commits.end(t.loss.announced)
		}
		t.id, t.unmuted, t.loss.running = "", false, false
	}
	t.commits.heard(kind, body, t.Due())
	t.choice.heard(kind, body, t.Due())
	switch kind {
	case readyForQuery:
		t.status, out.struck = body[0], false
		t.types.open = t.types.open && t.Due()
		if out.discarded {
			t.discardedAll()
		}
		t.usage.mayMute = t.usage.mayMute && (t.Due() || t.status != Idle)
	case commandComplete, errorResponse:
		out.discarded = bytes.HasPrefix(body, []byte("DISCARD ALL"))
		t.usage.mayMute = t.usage.mayMute || bytes.HasPrefix(body, []byte("RESET"))
	case parameterStatus:
		t.reported(body)
	case notification:
		if len(body) >= 4 && binary.BigEndian.Uint32(body) == out.process {
			binary.BigEndian.PutUint32(body, out.known) // by which programs recognise their own
		}
	case dataRow, portalSuspended, copyData:
		if t.types.open {
			t.types.answer(kind, body, whole)
		}
	case rowDescription:
		t.types.told = t.types.told || !whole || ownTypes(body)
	}
}

// withReason returns an error of the server with a reason in its message; nil: it stays as it is.
func (t *Tracker) withReason(message []byte) []byte {
	body := message[headerBytes:]
	reason := t.options.Reasons[string(pgwire.Field(body, 'C'))]
	if reason == "" {
		return nil
	}
	text := slices.Concat([]byte("\x00M"), pgwire.Field(body, 'M'))
	return pgwire.Frame(message[0], bytes.Replace(body, text, slices.Concat(text, []byte(": "+reason)), 1))
}

// withHint returns an error of the server with a hint; nil: it stays as it is.
func (t *Tracker) withHint(message []byte) []byte {
	body := message[headerBytes:]
	hint, own := t.options.Hints[string(pgwire.Field(body, 'R'))], pgwire.Field(body, 'H')
	if hint == "" && own == nil {
		hint = t.options.Hints[string(pgwire.Field(body, 'C'))]
	}
	if hint == "" {
		return nil
	}
	if own != nil {
		message = bytes.Replace(message, slices.Concat([]byte("\x00H"), own, []byte{0}), []byte{0}, 1)
	}
	// The fields end with an empty one. They are not encoded again: newer servers may have others.
	return pgwire.Frame(message[0], slices.Concat(message[headerBytes:len(message)-1], []byte("H"+hint), []byte{0, 0}))
}

// Identify gives the number of the server's process, and the one that the client knows it by.
func (t *Tracker) Identify(process, known uint32) { t.down.process, t.down.known = process, known }

// Detach says whether the client will go on with another server, or with none. Of this one it then
// gets only notifications and reports of settings.
func (t *Tracker) Detach(away bool) { t.down.away = away }

// Detached reports what Detach has said.
func (t *Tracker) Detached() bool { return t.down.away }

// Moved says that the bytes of another server follow.
func (t *Tracker) Moved() { t.down.left, t.down.begun, t.down.away = 0, false, false }

// MidMessage reports whether the client has been given a part of a message. Nothing else may be
// written to it then.
func (t *Tracker) MidMessage() bool { return t.down.left > 0 && !t.down.dropped }

// ToldError reports whether the last message for the client was an error.
func (t *Tracker) ToldError() bool { return t.down.failed }

// Terminated reports whether the server has said that it ends the session within a COMMIT.
func (t *Tracker) Terminated() bool { return t.down.struck }

// Discarded reports whether the last command that succeeded was DISCARD ALL, and no error followed.
func (t *Tracker) Discarded() bool { return t.down.discarded }

// Warner makes the warnings for commands that change only the server on which they run. Its methods are called
// within Sent and Received.
type Warner interface {
	// OwnRole reports whether each server keeps its own password of a role. The empty name stands for the session's.
	OwnRole(name string) bool
	// Warning returns the message that the client gets before a command's tag; nil: none. ownPassword says that the
	// client's last statement with ALTER sets the password of such a role.
	Warning(tag []byte, ownPassword bool) []byte
}

// altered takes the text of a statement that has the word ALTER. The result outlasts the request, because the
// statement may only be prepared. In a pipeline an earlier statement may not have run yet.
func (t *Tracker) altered(text string) {
	if w := t.options.Warner; w != nil {
		t.ownPassword = t.ownPassword && t.Due() || slices.ContainsFunc(sqltext.PasswordsSet(text), w.OwnRole)
	}
}

// warned returns a CommandComplete with a warning before it; nil: it needs none.
func (t *Tracker) warned(message []byte) []byte {
	if t.options.Warner == nil {
		return nil
	}
	warning := t.options.Warner.Warning(bytes.TrimSuffix(message[headerBytes:], []byte{0}), t.ownPassword)
	if warning == nil {
		return nil
	}
	return append(warning, message...)
}
