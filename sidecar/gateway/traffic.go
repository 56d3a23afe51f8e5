package gateway

import (
	"bytes"
	"encoding/binary"
	"errors"
	"slices"
	"strings"
	"time"
)

// traffic knows whether a session is idle: the server waits for the client, outside a
// transaction, and nothing that the client has sent depends on this server session only.
type traffic struct {
	up    frames
	left  int  // bytes of the server's current message that are still to come
	begun bool // a message of the server has begun, of which the client has nothing yet
	drop  int  // bytes of an announcement that are still to come

	answers  uint64 // ReadyForQuery that the server has sent
	pending  int    // ReadyForQuery that the server owes
	unsynced bool   // messages since the last Sync
	parsed   bool   // the unnamed statement was parsed and not executed yet
	simple   bool   // the last request was a simple query
	state    byte   // of the transaction, as the server said last

	cancelled bool      // the server was asked to cancel something for the client, and may do so late
	when      time.Time // the last time that it was; zero: that cannot hit what the client has sent since
	cancels   int       // of these requests, those on their way
	erred     bool      // the server has sent an error since the last ReadyForQuery
	gone      bool      // the client has ended the session
	failed    bool      // the last message of the server was an error
	away      bool      // the client will go on with another server, and hears of this one only what it was notified of
	discarded bool      // the server has discarded the session's state since the client left
	struck    bool      // the server has said that it ends the session in the middle of a COMMIT
	typed     bool      // the client was told of types that are not PostgreSQL's own
	keeps     bool      // the client has prepared or described statements, and may keep what it was told
	names     names     // settings that the client may have made
	lookUps   lookUps
	refused   bool // the client's messages cannot be followed any more
	advice    advice

	renumbered time.Time // when types that the client was told of got other numbers; zero: never

	wait    string // what a commit is to wait for, which the server leaves to the gateway; empty: nothing
	awaited bool   // that is over, and the client may hear of the commit

	id    string // of the running transaction, once it has written; empty: not known
	heard string // the last one

	process, known uint32 // the number of the server's process, and the one that the client knows
}

// sent notes what the client sends.
func (t *traffic) sent(b []byte) {
	if t.cancelled && t.cancels == 0 && !t.due() {
		t.when = time.Time{}
	}
	for rest := b; len(rest) > 0 && !t.refused; {
		if t.up.left > 0 {
			t.names.more(rest[:min(t.up.left, len(rest))])
			t.lookUps.more(rest[:min(t.up.left, len(rest))])
		}
		m, after, err := t.up.next(rest)
		if err != nil {
			t.refused = true // PostgreSQL says so
			return
		}
		switch m.kind {
		case 0:
		case query, functionCall:
			t.pending, t.unsynced, t.parsed, t.simple = t.pending+1, false, false, true
		case syncMessage:
			t.pending, t.unsynced, t.simple = t.pending+1, false, false
		case parse:
			t.unsynced, t.parsed = true, m.first == 0
			t.keeps = t.keeps || m.first != 0
		case execute:
			t.unsynced, t.parsed = true, false
		case bind, describe, closeObject, flush:
			t.unsynced = true
			t.keeps = t.keeps || m.kind == describe && m.first == 'S'
		case copyDone, copyFail:
			// The server has ignored every Sync since the COPY began: what it owes is the
			// answer to a simple query, or to the Sync that comes next.
			if !t.simple {
				t.pending = 0
			}
		case terminate:
			t.gone = true
		}
		if m.kind != 0 {
			t.names.begin(m.kind == query || m.kind == parse)
			t.lookUps.begin(m)
		}
		rest = after
	}
}

// wholeMax is the length up to which a message is kept until it is whole. So the client can
// be told why its session ends, even within a result. An announcement may be longer, because
// it quotes the functions and statements that it comes from; what counts is in its beginning.
const wholeMax = largeBytes / 2

// received notes what the server sends. It returns what the client is to get of it, and
// the beginning of a message that is to be looked at again with what comes next. b is changed.
func (t *traffic) received(b []byte) (pass, rest []byte, err error) {
	t.begun = false
	for at := 0; at < len(b); {
		if t.drop > 0 {
			n := min(t.drop, len(b)-at)
			t.drop -= n
			b = append(b[:at], b[at+n:]...)
			continue
		}
		if t.left > 0 {
			n := min(t.left, len(b)-at)
			t.left -= n
			at += n
			continue
		}
		message := b[at:]
		if len(message) < headerBytes {
			t.begun = true
			return b[:at], message, nil
		}
		kind, length := message[0], binary.BigEndian.Uint32(message[1:])
		if length < 4 || length > 1<<31-1 {
			return b, nil, errFrame
		}
		size := int(length) + 1
		if len(message) < size && (size <= wholeMax || kind == noticeMessage && len(message) < wholeMax) {
			t.begun = true
			return b[:at], message, nil
		}
		body := message[headerBytes:min(size, len(message))]
		if t.away && kind != notification && kind != statusReport {
			t.drop = size
			continue
		}
		if !t.awaited && !t.erred && (t.wait != "" || t.id != "" && t.mayBeCancelled()) {
			ends := kind == completed && t.simple && t.pending > 0 && t.state == 'I' // a statement of a simple query
			if ends && len(message) == size {
				t.begun = true // what follows says whether it is the last
				return b[:at], message, nil
			}
			if t.tells(kind, body) || ends && message[size] == readyForQuery {
				return b[:at], message, errToAwait
			}
		}
		t.erred = kind == errorResponse || t.erred && kind != readyForQuery
		t.failed = kind == errorResponse
		if t.failed && len(message) >= size {
			if advised := t.advice.to(message[:size]); advised != nil {
				b = slices.Concat(b[:at], advised, message[size:])
				size = len(advised)
			}
		}
		switch {
		case kind == readyForQuery && len(body) > 0:
			t.pending, t.state = max(0, t.pending-1), body[0]
			t.answers++
			t.struck = false
			if t.state == 'I' {
				t.over()
			}
			t.lookUps.open = t.lookUps.open && t.due()
		case kind == completed && bytes.HasPrefix(body, []byte("COMMIT")):
			t.over() // another transaction may begin at once
		case kind == completed && bytes.HasPrefix(body, []byte("DISCARD ALL")):
			t.discarded = true
		case kind == noticeMessage:
			switch code, text := noticed(body); code {
			case announcement:
				t.id, t.heard, t.drop = text, text, size
				continue
			case leftWaiting:
				t.wait, t.drop = text, size
				continue
			case codeAdminShutdown:
				t.struck = true
			case codeWarning:
				if bytes.Contains(body, notAwaited) {
					if t.cancelled {
						return b[:at], nil, errNotAwaited
					}
					t.wait, t.drop = "on", size // the sidecar or someone else has cancelled it
					continue
				}
			}
		case kind == notification && len(body) >= 4 && binary.BigEndian.Uint32(body) == t.process:
			binary.BigEndian.PutUint32(body, t.known) // by which programs recognise their own
		case t.lookUps.open && (kind == dataRow || kind == portalSuspended || kind == copyData):
			t.lookUps.answer(kind, body, len(message) >= size)
		case kind == rowTypes:
			t.typed = t.typed || len(body) < size-headerBytes || ownTypes(body)
		}
		t.left = size
	}
	return b, nil, nil
}

// over notes that the running transaction has ended, and the client hears of it.
func (t *traffic) over() { t.id, t.wait, t.awaited = "", "", false }

// mayBeCancelled reports whether a wait in COMMIT may just have been cancelled for the client.
// The server's warning does not come with client_min_messages = error.
func (t *traffic) mayBeCancelled() bool { return t.cancelled && time.Since(t.when) < 2*cancelWithin }

// tells reports whether a message tells the client that a transaction is committed. If that is not
// the statement COMMIT, it is ReadyForQuery, and before it the end of the last simple query.
func (t *traffic) tells(kind byte, body []byte) bool {
	return kind == completed && bytes.HasPrefix(body, []byte("COMMIT")) || kind == readyForQuery && len(body) > 0 && body[0] == 'I'
}

// leftWaiting is the SQLSTATE of messages that leave it to the gateway to await the running
// transaction's COMMIT, as awaitSetting allows. The text is synchronous_commit. See
// quorate.leave_wait.
const (
	leftWaiting  = "QU002"
	awaitSetting = "quorate.awaits"
)

// errToAwait says that the client may hear of a commit when the gateway has awaited it.
var errToAwait = errors.New("a commit is to be awaited")

// announcement is the SQLSTATE of messages in which the server tells the id of the running
// transaction (see quorate.announce). It does so for sessions that begin with
// announceSetting, when they have written and before they commit.
const (
	announcement    = "QU001"
	announceSetting = "quorate.announced"
)

// notAwaited is in the warning with which PostgreSQL ends a wait in COMMIT that was cancelled: the
// function that warns, in every language. After it PostgreSQL reports success.
var notAwaited = []byte("\x00RSyncRepWaitForLSN\x00")

var errNotAwaited = errors.New("a commit was not awaited")

// noticed returns the SQLSTATE and the text of a notice, if it has both. Its end may be missing.
func noticed(notice []byte) (code, text string) {
	for len(notice) > 1 {
		field, rest, whole := bytes.Cut(notice, []byte{0})
		switch {
		case !whole || len(field) == 0:
			return "", ""
		case field[0] == 'C':
			code = string(field[1:])
		case field[0] == 'M' && code != "":
			return code, string(field[1:])
		}
		notice = rest
	}
	return "", ""
}

// doubtful returns the id of the transaction that would be in doubt if the server were lost
// now; empty: none has written, or no answer is due.
func (t *traffic) doubtful() string {
	if !t.due() {
		return ""
	}
	return t.id
}

// due reports whether an answer is.
func (t *traffic) due() bool { return t.pending > 0 || t.unsynced }

// settled reports whether no answer is due, and the server would answer a question.
func (t *traffic) settled() bool { return t.quiet() && !t.gone && t.state != 'E' }

// quiet reports whether nothing is on its way, in either direction.
func (t *traffic) quiet() bool {
	return t.pending == 0 && !t.unsynced && !t.refused && t.up.between() && t.left == 0 && t.drop == 0 && !t.begun
}

// idle reports whether the session could go on with another server.
func (t *traffic) idle() bool {
	return t.settled() && t.state == 'I' && !t.parsed
}

const (
	namesMax = 64
	nameMax  = 128 // as far as a SET is looked at that arrives in pieces
)

// names collects the custom settings, such as app.tenant, that a client's statements
// mention. PostgreSQL does not list them.
type names struct {
	all       map[string]bool
	unknown   bool // a name was not in the text, or there are too many
	read      bool // readSetting may be another
	statement bool // the current message is one
	tail      []byte
}

// begin says whether the message that begins contains a statement.
func (n *names) begin(statement bool) {
	n.statement = statement
	n.tail = n.tail[:0]
}

// more takes the next part of the message.
func (n *names) more(b []byte) {
	if !n.statement {
		return
	}
	text := b
	if len(n.tail) > 0 {
		text = append(n.tail, b...)
	}
	n.find(text)
	n.tail = append(n.tail[:0], text[max(0, len(text)-nameMax):]...)
}

// find looks for SET NAME and set_config('NAME'.
func (n *names) find(text []byte) {
	for {
		at := bytes.IndexAny(text, "sS")
		if at < 0 || len(text) < at+4 {
			return
		}
		text = text[at:]
		if text[1]|0x20 != 'e' || text[2]|0x20 != 't' {
			text = text[1:]
			continue
		}
		text = text[3:]
		if len(text) > 7 && bytes.EqualFold(text[:7], []byte("_config")) {
			n.argument(text[7:])
			continue
		}
		words := bytes.TrimLeft(text, " \t\r\n")
		if len(words) == len(text) {
			continue
		}
		for _, scope := range []string{"session", "local"} {
			if len(words) > len(scope) && bytes.EqualFold(words[:len(scope)], []byte(scope)) {
				words = bytes.TrimLeft(words[len(scope):], " \t\r\n")
			}
		}
		n.add(words[:length(words)])
	}
}

// argument reads the first argument of set_config.
func (n *names) argument(text []byte) {
	text = bytes.TrimLeft(text, " \t\r\n")
	if len(text) == 0 || text[0] != '(' {
		return
	}
	text = bytes.TrimLeft(text[1:], " \t\r\n")
	if len(text) == 0 || text[0] == 0 {
		return // the rest comes with the next part, or never
	}
	if text[0] != '\'' {
		n.unknown, n.read = true, true
		return
	}
	name := text[1 : 1+length(text[1:])]
	text = text[1+len(name):]
	if len(text) == 0 {
		return
	}
	if after := bytes.TrimLeft(text[1:], " \t\r\n"); text[0] != '\'' || len(after) > 0 && after[0] != ',' {
		n.unknown, n.read = true, true // an expression
		return
	}
	n.add(name)
}

// length returns how much of text is the name of a setting.
func length(text []byte) int {
	for i, c := range text {
		if (c|0x20 < 'a' || c|0x20 > 'z') && (c < '0' || c > '9') && c != '_' && c != '$' && c != '.' && c < 0x80 {
			return i
		}
	}
	return len(text)
}

// add notes a name that has two parts. Others are listed by PostgreSQL.
func (n *names) add(name []byte) {
	n.read = n.read || strings.EqualFold(string(name), readSetting)
	if dot := bytes.IndexByte(name, '.'); dot <= 0 || dot == len(name)-1 || name[0] <= '9' || n.all[string(name)] {
		return
	}
	if len(n.all) >= namesMax || len(name) > nameMax {
		n.unknown = true
		return
	}
	if n.all == nil {
		n.all = map[string]bool{}
	}
	n.all[string(name)] = true
}
