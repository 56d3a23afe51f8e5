package serverconn

import (
	"bytes"
	"errors"
	"io"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"quorate/replication/sqltext"
	"quorate/sidecar/gateway/prepared"
	"quorate/sidecar/gateway/tracker"
	"quorate/sidecar/postgres/pgwire"
)

const (
	// TextBytesMax is as much of a Query or a Parse as is awaited.
	TextBytesMax = 64 << 10
	// HeadBytes has the names in a Bind, a command's tag, and the severity, the code and a transaction's id in a notice.
	HeadBytes = 512
	// commandsBytes is what the commands of a statement count. They keep its text.
	commandsBytes = 16 << 10
	// outlastMax is how long the end of a session waits for a server whose client is gone.
	outlastMax = 10 * time.Minute
)

// Statement is the record of a Query or a Parse. The handlers fill it in.
type Statement struct {
	Access   sqltext.Access             // what the statement does with rows
	Call     uint64                     // a digest of its first call; see package results
	Commands *[]sqltext.DatabaseCommand // nil: it has none

	exists      bool
	deallocates *sqltext.Analysis // nil: the text has no DEALLOCATE
}

// Weight implements prepared.Record. A forgotten statement has no answer in the log, and runs as on a direct connection.
func (s Statement) Weight() (size int, traits prepared.Traits) {
	if s.deallocates != nil {
		size = s.deallocates.Size()
	}
	if s.Commands != nil {
		size, traits = size+commandsBytes, 1
	}
	return size, traits
}

// Message is what a handler sees of one.
type Message struct {
	// Head has the header and the part of the body that has arrived. A handler may replace it if it is whole, or take it by
	// setting it to nil.
	Head  []byte
	Whole bool

	// These are set for a message of the client.
	Text      []byte    // the SQL in a Query or a Parse
	Statement Statement // the newest candidate for a Query, a Parse, a Bind or an Execute

	// These are set for a message of the server.
	Answers uint64 // the number of the client's message that the server was working on; 0: none
	Done    bool   // this message has finished or failed it
	Tail    bool   // Head is a further part of the last message's body
}

// Handler follows a session.
type Handler interface {
	// Sent takes a message of the client. An error fails the Write.
	Sent(*Message) error
	// Wanted returns how much of a server's message must have arrived before Received gets it.
	Wanted(kind byte) int
	// Received takes a message of the server, and returns out with what the client gets before it. out lies in the buffer that is
	// being read, so a handler that adds to it, or lengthens the message, must clip or copy it first.
	Received(out []byte, m *Message) []byte
	// End is called when the server has ended the session, and with closed set at Close. It returns what must be done once the
	// server is through with the session; nil: nothing.
	End(closed bool) func()
}

// Conn is a session with this region's server. As with any net.Conn, several goroutines may use it at once.
type Conn struct {
	net.Conn
	// Reading says that a Read waits for the server.
	Reading atomic.Bool

	writing sync.Mutex // guards the next four fields, and is taken before Mu
	up      pgwire.Stream
	sent    Message
	edited  []byte // what the server gets first,
	passing []byte // and the client's bytes that follow it

	reading  sync.Mutex // guards the next five fields, and is taken before Mu
	down     pgwire.Stream
	received Message
	unread   []byte
	later    []func()
	failed   bool

	// Mu guards the rest, and the handlers.
	Mu       sync.Mutex
	Changed  *sync.Cond // on Mu; the server has sent something, or the session has ended
	Requests tracker.Requests
	Status   byte // the transaction's status, as the server said last

	handlers []Handler // from the server to the client
	rows     bool      // a handler wants rows and tails
	table    prepared.Table[Statement]
	closed   atomic.Bool
}

// New wraps the connection of a session.
func New(conn net.Conn) *Conn {
	c := &Conn{Conn: conn, Status: tracker.Idle}
	c.Changed = sync.NewCond(&c.Mu)
	return c
}

// Handle adds a handler on the client's side of the earlier ones, before the Conn is used. Unless a handler asks for rows, none
// sees a DataRow, a CopyData or the tail of a server's message.
func (c *Conn) Handle(h Handler, rows bool) {
	c.handlers, c.rows = append(c.handlers, h), c.rows || rows
}

func wantedOfClient(kind byte) int {
	switch kind {
	case pgwire.Query, pgwire.Parse:
		return TextBytesMax
	case pgwire.Bind, pgwire.Execute, pgwire.Close:
		return HeadBytes
	}
	return 0
}

// Write implements io.Writer. It waits while a handler does.
func (c *Conn) Write(p []byte) (int, error) {
	c.writing.Lock()
	defer c.writing.Unlock()
	c.Mu.Lock()
	err := c.scan(c.up.Join(p))
	c.Mu.Unlock()
	if err != nil {
		c.edited, c.passing = nil, nil
		return 0, err
	}
	if err := c.Forward(); err != nil {
		return 0, err
	}
	return len(p), nil
}

// scan shows the handlers what the client has sent. b stays as it is.
func (c *Conn) scan(b []byte) error {
	m := &c.sent
	defer func() { *m = Message{} }()
	c.passing = b[:c.up.Body(b)]
	for b = b[len(c.passing):]; len(b) > 0; {
		head, whole := c.up.Next(b, wantedOfClient)
		if head == nil {
			break
		}
		*m, b = Message{Head: head, Whole: whole}, b[len(head):]
		c.findStatement(m)
		for i := len(c.handlers) - 1; i >= 0 && m.Head != nil; i-- {
			if err := c.handlers[i].Sent(m); err != nil {
				return err
			}
		}
		if len(m.Head) == 0 || &m.Head[0] != &head[0] {
			c.Insert(m.Head)
			c.passing = b[:0]
			continue
		}
		c.enter(head, m.Statement)
		c.passing = c.passing[:len(c.passing)+len(head)]
	}
	return nil
}

func (c *Conn) findStatement(m *Message) {
	switch kind, body := m.Head[0], m.Head[pgwire.HeaderBytes:]; kind {
	case pgwire.Parse:
		_, body, _ = bytes.Cut(body, []byte{0})
		fallthrough
	case pgwire.Query:
		m.Text, _, _ = bytes.Cut(body, []byte{0})
		// A DEALLOCATE in mixed case leaves a record behind, which only takes room.
		if m.Statement.exists = true; bytes.Contains(m.Text, []byte("DEALLOCATE")) || bytes.Contains(m.Text, []byte("deallocate")) {
			m.Statement.deallocates = sqltext.Analyze(string(m.Text), false)
		}
	case pgwire.Bind:
		m.Statement = prepared.Newest(c.table.Candidates(prepared.BoundBy(body)))
	case pgwire.Execute:
		m.Statement = prepared.Newest(c.table.Candidates(prepared.TargetOf(kind, body)))
	}
}

// enter notes a message that the server gets.
func (c *Conn) enter(head []byte, s Statement) {
	kind := head[0]
	number := c.Requests.Sent(kind)
	c.table.Sent(number, kind, head[pgwire.HeaderBytes:], s)
	if s.deallocates != nil && (kind == pgwire.Query || kind == pgwire.Execute) {
		c.table.Runs(number, s.deallocates.Works(), func(sqltext.Work) Statement { return Statement{} })
	}
}

// Insert gives the server whole messages before the one that Handler.Sent has got.
func (c *Conn) Insert(messages []byte) {
	c.edited, c.passing = slices.Concat(c.edited, c.passing, messages), c.passing[len(c.passing):]
	for len(messages) > 0 {
		size := pgwire.MessageBytes(messages)
		c.enter(messages[:size], Statement{})
		messages = messages[size:]
	}
}

// Forward writes all that comes before the message that Handler.Sent has got. The caller has released Mu.
func (c *Conn) Forward() (err error) {
	out := c.passing
	if c.edited != nil {
		out = append(c.edited, out...)
	}
	if c.edited, c.passing = nil, c.passing[len(c.passing):]; c.sent.Head == nil {
		c.passing = nil
	}
	if len(out) > 0 {
		_, err = c.Conn.Write(out)
	}
	return err
}

// Read implements io.Reader.
func (c *Conn) Read(p []byte) (int, error) {
	c.reading.Lock()
	defer c.reading.Unlock()
	for len(c.unread) == 0 {
		switch {
		case c.closed.Load():
			return 0, net.ErrClosed
		case c.failed:
			return 0, io.EOF
		}
		c.Reading.Store(true)
		n, err := c.Conn.Read(p)
		if n == 0 {
			if c.Reading.Store(false); err != nil && !errors.Is(err, os.ErrDeadlineExceeded) {
				runAll(c.end(false))
			}
			return 0, err
		}
		c.Mu.Lock()
		c.Reading.Store(false)
		c.unread = c.hear(c.down.Join(p[:n])) // it is within p only if it fits
		c.Changed.Broadcast()
		c.Mu.Unlock()
		if c.failed {
			c.later = append(c.later, c.end(false)...)
		}
		runAll(c.later)
		c.later = nil
	}
	n := copy(p, c.unread)
	if c.unread = c.unread[n:]; len(c.unread) == 0 {
		c.unread = nil
	}
	return n, nil
}

func (c *Conn) wantedOfServer(kind byte) (wanted int) {
	if kind == pgwire.ReadyForQuery || kind == pgwire.CommandComplete {
		wanted = HeadBytes
	}
	for _, h := range c.handlers {
		wanted = max(wanted, h.Wanted(kind))
	}
	return wanted
}

// hear shows the handlers what the server has sent, and returns what the client is to get. b is changed.
func (c *Conn) hear(b []byte) []byte {
	out, m := b[:0], &c.received // out stays behind what is yet to be read, until a handler copies it
	for len(b) > 0 && !c.failed {
		head, whole, tail := b[:c.down.Body(b)], false, true
		if len(head) == 0 {
			if head, whole = c.down.Next(b, c.wantedOfServer); head == nil {
				break
			}
			tail = false
		}
		b = b[len(head):]
		row := tail || head[0] == pgwire.DataRow || head[0] == pgwire.CopyData
		if row && !c.rows {
			out = append(out, head...)
			continue
		}
		if m.Head, m.Whole, m.Tail, m.Done = head, whole, tail, false; !row {
			c.match(m)
		}
		for i := 0; i < len(c.handlers) && m.Head != nil; i++ {
			out = c.handlers[i].Received(out, m)
		}
		out = append(out, m.Head...)
	}
	m.Head = nil
	return out
}

// match finds the request that a message of the server answers.
func (c *Conn) match(m *Message) {
	kind, body := m.Head[0], m.Head[pgwire.HeaderBytes:]
	m.Answers = c.Requests.Head()
	if m.Done = c.Requests.Received(kind) != 0; m.Done || kind != pgwire.ReadyForQuery {
		c.table.Received(m.Answers, kind, body)
	}
	if kind == pgwire.ReadyForQuery && len(body) > 0 {
		c.Status = body[0]
	}
}

// Later has a function run without Mu before the client gets the message that Handler.Received has got.
func (c *Conn) Later(f func()) { c.later = append(c.later, f) }

// Fail makes the message that Handler.Received has got the last one of the session.
func (c *Conn) Fail() { c.failed = true }

// end tells the handlers, and returns what they have left to do.
func (c *Conn) end(closed bool) (left []func()) {
	c.Mu.Lock()
	defer c.Mu.Unlock()
	for _, h := range c.handlers {
		if f := h.End(closed); f != nil {
			left = append(left, f)
		}
	}
	c.Changed.Broadcast()
	return left
}

func runAll(all []func()) {
	for _, f := range all {
		f()
	}
}

// Close implements io.Closer. It does not wait.
func (c *Conn) Close() error {
	if c.closed.Swap(true) { // outlast may still need the connection
		return net.ErrClosed
	}
	left := c.end(true)
	if len(left) == 0 {
		return c.Conn.Close()
	}
	_ = c.Conn.SetDeadline(time.Now())
	go c.outlast(left)
	return nil
}

// outlast waits until the server has ended the session. PostgreSQL finishes a command whose client is gone.
func (c *Conn) outlast(left []func()) {
	defer runAll(left)
	defer c.Conn.Close()
	if c.CloseWrite() != nil {
		return
	}
	c.reading.Lock() // a Read that began before Close would be caught by the next deadline
	c.unread = nil
	c.reading.Unlock()
	for until := time.Now().Add(outlastMax); time.Now().Before(until); { // those who wrap a Conn may set deadlines too
		_ = c.Conn.SetReadDeadline(until)
		if _, err := io.Copy(io.Discard, c.Conn); !errors.Is(err, os.ErrDeadlineExceeded) {
			return
		}
	}
}

// CloseWrite says that nothing more will be written.
func (c *Conn) CloseWrite() error {
	if half, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return errors.ErrUnsupported
}

// Unwrap returns the connection with the server; nil if some of what was read from it is still here. Nobody may
// read meanwhile.
func (c *Conn) Unwrap() net.Conn {
	c.reading.Lock()
	defer c.reading.Unlock()
	if len(c.unread) > 0 || c.failed || c.down.Keeps() {
		return nil
	}
	return c.Conn
}
