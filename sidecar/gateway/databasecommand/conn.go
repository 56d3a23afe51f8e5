package databasecommand

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"time"

	"quorate/replication/sqltext"
	"quorate/sidecar/gateway/tracker"
	"quorate/sidecar/postgres/pgwire"
)

// outlastMax is how long a preparation waits for a server whose client is gone.
const outlastMax = 10 * time.Minute

// Prepared is what the region has done for a command.
type Prepared struct {
	// Finish, unless it is nil, follows the success of a command that runs alone, before the client learns of that. The
	// client gets its error instead, and the session ends.
	Finish  func() error
	End     func() // nil: nothing has to end
	Warning []byte // a NoticeResponse that the client gets if the command succeeds; nil: none
}

// PrepareFunc prepares a command. An error of type *pgconn.PgError reaches the client as it is.
type PrepareFunc func(context.Context, sqltext.DatabaseCommand) (Prepared, error)

// Conn is a session with this region's server. As with any net.Conn, several goroutines may use it at once.
type Conn struct {
	net.Conn
	prepare PrepareFunc

	writing sync.Mutex // guards client, and is taken before mu
	client  client

	reading sync.Mutex // guards the next three fields, and is taken before mu
	down    pgwire.Stream
	unread  []byte
	failed  bool // Prepared.Finish has ended the session

	mu       sync.Mutex
	changed  *sync.Cond // of mu: the server has finished all requests, or over is set
	requests tracker.Requests
	status   byte               // of the transaction, as the server said last
	last     outcome            // of the last command
	held     []hold             // the preparations that have not ended
	ending   bool               // the reader ends some
	stop     context.CancelFunc // interrupts a preparation; nil: none is being made
	over     bool               // the server has ended the session, or closed is set
	closed   bool
}

// outcome is what the client gets beside the server's answer to a request, or instead.
type outcome struct {
	request uint64
	warning []byte
	refusal []byte
	finish  func() error
}

// hold is a preparation.
type hold struct {
	command sqltext.DatabaseCommand
	request uint64
	end     func()
}

// Watch wraps the connection of a session. greeting has the messages that the server has sent at the login.
func Watch(conn net.Conn, greeting []byte, prepare PrepareFunc) *Conn {
	c := &Conn{Conn: conn, prepare: prepare, status: tracker.Idle}
	c.changed = sync.NewCond(&c.mu)
	pgwire.KeepMessages(greeting, func(kind byte, body []byte) bool {
		c.client.noteEncoding(kind, body)
		return false
	})
	return c
}

// Close implements io.Closer. It does not wait.
func (c *Conn) Close() error {
	c.mu.Lock()
	again, held := c.closed, c.finishLocked()
	c.closed = true
	c.mu.Unlock()
	switch {
	case again: // outlast may still need the connection
		return net.ErrClosed
	case len(held) == 0:
		return c.Conn.Close()
	}
	_ = c.Conn.SetDeadline(time.Now())
	go c.outlast(held)
	return nil
}

// finishLocked notes the end of the session, and hands its preparations to the caller.
func (c *Conn) finishLocked() (held []hold) {
	held, c.held, c.over = c.held, nil, true
	if c.stop != nil {
		c.stop()
	}
	c.changed.Broadcast()
	return held
}

// outlast ends preparations when the server has ended the session. PostgreSQL finishes a command whose client is gone.
func (c *Conn) outlast(held []hold) {
	defer endAll(held)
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

func endAll(held []hold) {
	for _, h := range held {
		h.end()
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
