package tracker

import (
	"iter"
	"slices"

	"quorate/replication/sqltext"
	"quorate/sidecar/postgres/pgwire"
)

// Message is a message of the client. Of a Bind, the body may have only the names.
type Message struct {
	Kind byte
	Body []byte
	Cut  bool // it is too long to be read

	Unfinished bool // the client has sent only its beginning so far; a Guard gets no such message
}

// Guard sees each message that the server gets. It returns the ErrorResponse that a Query or a Bind gets instead of its result;
// nil: none. It is called within Sent.
type Guard func(Message) []byte

// UseGuard makes Refuse and ChoseLevel work for a session that writes.
func (t *Tracker) UseGuard(guard Guard) {
	t.guard = guard
	t.UseScreen(nil)
}

// Ahead yields the messages that end within b, which the client sends next, and then the one that only begins there.
func (t *Tracker) Ahead(b []byte) iter.Seq[Message] {
	return func(yield func(Message) bool) {
		in, b := &t.up, b
		switch {
		case in.have < headerBytes && in.have > 0:
			b = slices.Concat(in.header[:in.have], b)
		case in.have == 0:
		case in.left > len(b) || !yield(Message{Kind: in.header[0], Body: slices.Concat(in.body, b[:in.left]), Cut: in.cut}):
			return
		default:
			b = b[in.left:]
		}
		for len(b) >= headerBytes && pgwire.ServerAccepts(b[:headerBytes]) {
			size := pgwire.MessageBytes(b)
			if size > len(b) {
				break
			}
			if !yield(Message{Kind: b[0], Body: b[headerBytes:size]}) {
				return
			}
			b = b[size:]
		}
		if len(b) > 0 {
			yield(Message{Kind: b[0], Body: b[min(headerBytes, len(b)):], Unfinished: true})
		}
	}
}

// Readable returns a statement's text for the functions of sqltext, and whether backslashes escape in it.
func (t *Tracker) Readable(text []byte) (_ string, backslashes bool) {
	const setting = "standard_conforming_strings"
	text, _ = sqltext.MaskSecondBytes(text, t.encoding())
	told, changed := t.defaults.told[setting]
	return string(text), told == "off" || !changed && t.defaults.first[setting] == "off"
}

// Prepared returns the text of a statement that a Parse has made; empty: it is not known.
func (t *Tracker) Prepared(name []byte) string { return t.textOf(nameDigest(name)) }

// Errors returns how many errors the client has got in place of a server's results.
func (t *Tracker) Errors() uint64 { return t.down.errors }
