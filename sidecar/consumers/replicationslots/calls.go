package replicationslots

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"net"
	"strings"
	"time"

	"github.com/jackc/pglogrepl"

	"quorate/replication/sqlnotice"
	"quorate/replication/walsend"
	"quorate/sidecar/postgres/pgwire"
)

const (
	noticeResponse = 'N'
	// serverBufferBytes is also the length within which a notice must have its call.
	serverBufferBytes = 32 << 10
	// callWithin bounds a call. One that creates a slot waits for running transactions, which may wait for the
	// caller's locks. The function in SQL waits longer.
	callWithin = 5 * time.Minute
)

// call is what a function of catalog.SlotSchema asks the sidecar to do. The function waits for the answer.
type call struct {
	Ticket      string `json:"ticket"` // by which it finds the answer
	Do          string `json:"do"`     // current, create, advance or drop
	Name        string `json:"name"`
	Temporary   bool   `json:"temporary"`
	LockTimeout string `json:"lock_timeout"`
	LSN         string `json:"lsn"`
}

// callingConn is a session with this region's server. It takes the calls out of what the server sends, and carries
// them out meanwhile. When the server says that the function is over, as after statement_timeout, it ends the call
// before it passes that on.
type callingConn struct {
	net.Conn
	in      *bufio.Reader
	begin   func(call) (finish func())
	end     context.CancelCauseFunc
	left    int    // bytes that may be passed on
	running func() // finishes the last call; nil: there is none
}

// watchCalls also ends a consumer: its connection is closed when ctx ends, and the other way round.
func watchCalls(ctx context.Context, server net.Conn, c *consumer) net.Conn {
	context.AfterFunc(ctx, func() {
		server.Close()
		c.service.uses.leave(c)
	})
	return &callingConn{Conn: server, in: bufio.NewReaderSize(server, serverBufferBytes), end: c.end, begin: func(asked call) func() {
		ctx, cancel := context.WithCancel(ctx)
		done := make(chan struct{})
		go func() { // ends with the session at the latest
			defer close(done)
			c.serve(ctx, asked)
		}()
		return func() {
			cancel()
			<-done
		}
	}}
}

// runBytes returns the length of the messages whose headers are in b, up to the first of some kinds that is not the very first.
func runBytes(b []byte, until ...byte) int {
	n := pgwire.MessageBytes(b)
	for n+pgwire.HeaderBytes <= len(b) && bytes.IndexByte(until, b[n]) < 0 {
		n += pgwire.MessageBytes(b[n:])
	}
	return n
}

// Read implements io.Reader.
func (c *callingConn) Read(p []byte) (int, error) {
	for c.left == 0 {
		if err := c.nextMessage(); err != nil {
			return 0, err
		}
	}
	n, err := c.in.Read(p[:min(len(p), c.left)])
	c.left -= n
	return n, err
}

// nextMessage begins the call that comes next, or finds out how much may be passed on.
func (c *callingConn) nextMessage() error {
	header, err := c.in.Peek(pgwire.HeaderBytes)
	if err != nil {
		return err
	}
	switch kind, size := header[0], pgwire.MessageBytes(header); kind {
	case pgwire.ErrorResponse, pgwire.ReadyForQuery:
		c.finish()
	case noticeResponse:
		head, err := c.in.Peek(min(size, serverBufferBytes))
		if err != nil {
			return err
		}
		if asked, ok := callIn(head[pgwire.HeaderBytes:]); ok {
			c.finish()
			c.running = c.begin(asked)
			_, err := c.in.Discard(size)
			return err
		}
	}
	buffered, err := c.in.Peek(c.in.Buffered())
	if c.running == nil {
		c.left = runBytes(buffered, noticeResponse)
	} else {
		c.left = runBytes(buffered, noticeResponse, pgwire.ErrorResponse, pgwire.ReadyForQuery)
	}
	return err
}

func (c *callingConn) finish() {
	if c.running != nil {
		c.running()
		c.running = nil
	}
}

// callIn returns the call in the fields of a notice. Their end may be missing: the context quotes the caller's statements.
func callIn(fields []byte) (asked call, ok bool) {
	for field := range strings.SplitSeq(string(fields), "\x00") {
		if field == "C"+sqlnotice.SlotCall {
			ok = true
		} else if text, isMessage := strings.CutPrefix(field, "M"); isMessage {
			return asked, ok && json.Unmarshal([]byte(text), &asked) == nil
		}
	}
	return asked, false
}

// Close implements io.Closer.
func (c *callingConn) Close() error {
	c.end(net.ErrClosed)
	return c.Conn.Close()
}

// CloseWrite says that nothing more will be written.
func (c *callingConn) CloseWrite() error {
	if half, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return errors.ErrUnsupported
}

// serve carries out a call, and keeps its answer until ctx ends. A session that cannot be answered ends.
func (c *consumer) serve(ctx context.Context, asked call) {
	s := c.service
	doing, cancel := context.WithTimeoutCause(ctx, callWithin,
		refuse(codeCancelled, "A slot is created when the transactions that have written so far have ended.", "canceling the call on a replication slot after %s", callWithin))
	defer cancel()
	lsn, err := c.do(doing, asked)
	if ctx.Err() != nil {
		return
	}
	defer s.answers.forget(c)
	if err := s.answer(ctx, c, asked.Ticket, lsn, err); err != nil && ctx.Err() == nil {
		s.cfg.Logger.Warn("terminating a session: the answer to its call on a replication slot cannot be written", "role", c.role, "err", err)
		c.end(err)
	}
	<-ctx.Done()
}

func (c *consumer) do(ctx context.Context, asked call) (walsend.LSN, error) {
	switch asked.Do {
	case "current":
		return c.service.current(ctx, c.shard)
	case "create":
		if err := walsend.CheckSlotName(asked.Name); err != nil {
			return 0, err
		}
		patience, err := parseTimeout(asked.LockTimeout)
		if err != nil {
			return 0, err
		}
		e, err := c.create(ctx, asked.Name, asked.Temporary, patience, func(string) error { return nil })
		if err != nil {
			return 0, err
		}
		e.release()
		return walsend.End(e.end.number()), nil
	case "advance":
		to, err := pglogrepl.ParseLSN(asked.LSN)
		if err != nil {
			return 0, err
		}
		return c.advance(ctx, asked.Name, to)
	case "drop":
		return 0, c.drop(ctx, asked.Name, func(*consumer) bool { return false })
	}
	return 0, refuse(codeInvalidValue, "", "unknown call %q on a replication slot", asked.Do)
}
