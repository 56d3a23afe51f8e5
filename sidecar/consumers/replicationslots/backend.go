package replicationslots

import (
	"bufio"
	"bytes"
	"context"
	"io"
	"net"
	"sync/atomic"

	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/replication/walsend"
	"quorate/sidecar/postgres/pgwire"
)

// unaskedBytesMax bounds what the server may say between two queries, such as notifications.
const unaskedBytesMax = 1 << 20

// backend is the ordinary session behind a replication connection. It runs one query at a time.
type backend struct {
	conn    net.Conn
	running atomic.Pointer[query] // nil: the server owes nothing
	last    *query
}

// query is one simple query, and where its answers go.
type query struct {
	answers io.Writer
	done    chan struct{} // closed after ReadyForQuery
	status  byte          // of the transaction by then
}

// read passes on what the server says, until the session ends. Between two queries the client may be in the
// middle of a stream, so that waits for the next query, unless it is the error that ends the session.
func (b *backend) read() error {
	in := bufio.NewReaderSize(b.conn, serverBufferBytes)
	var unasked []byte
	for {
		if _, err := in.Peek(1); err != nil {
			return err
		}
		if q := b.running.Load(); q != nil {
			if err := b.relay(in, q, unasked); err != nil {
				return err
			}
			unasked = nil
			continue
		}
		kind, body, err := pgwire.ReadMessage(in, unaskedBytesMax-len(unasked))
		if err != nil {
			return err
		}
		if kind == pgwire.ErrorResponse {
			return serverError(body)
		}
		unasked = append(unasked, pgwire.Frame(kind, body)...)
	}
}

// relay copies the answers to one query, in as few writes as it can.
func (b *backend) relay(in *bufio.Reader, q *query, before []byte) error {
	if len(before) > 0 {
		if _, err := q.answers.Write(before); err != nil {
			return err
		}
	}
	for {
		header, err := in.Peek(pgwire.HeaderBytes)
		if err != nil {
			return err
		}
		if header[0] == pgwire.ReadyForQuery {
			break
		}
		buffered, _ := in.Peek(in.Buffered())
		for left := runBytes(buffered, pgwire.ReadyForQuery); left > 0; {
			if _, err := in.Peek(1); err != nil {
				return err
			}
			part, _ := in.Peek(min(left, in.Buffered()))
			if _, err := q.answers.Write(part); err != nil {
				return err
			}
			_, _ = in.Discard(len(part)) // they are buffered
			left -= len(part)
		}
	}
	_, body, err := pgwire.ReadMessage(in, 1)
	if err != nil || len(body) != 1 {
		return pgwire.ErrMalformed
	}
	q.status = body[0]
	b.running.Store(nil)
	defer close(q.done)
	_, err = q.answers.Write(pgwire.Frame(pgwire.ReadyForQuery, body))
	return err
}

func serverError(body []byte) error {
	var m pgproto3.ErrorResponse
	if err := m.Decode(body); err != nil {
		return err
	}
	return &walsend.Error{Code: m.Code, Message: m.Message, Hint: m.Hint}
}

// send begins a query, after idle has returned.
func (b *backend) send(text string, answers io.Writer) error {
	b.last = &query{answers: answers, done: make(chan struct{})}
	b.running.Store(b.last)
	_, err := b.conn.Write(pgwire.Frame('Q', []byte(text+"\x00")))
	return err
}

// idle waits until the server has answered, and returns the status of its transaction.
func (b *backend) idle(ctx context.Context) (status byte, err error) {
	if b.last == nil {
		return 'I', nil
	}
	select {
	case <-b.last.done:
		return b.last.status, nil
	case <-ctx.Done():
		return 0, context.Cause(ctx)
	}
}

// ask runs a query of the sidecar's own, and returns the first value of its last row.
func (b *backend) ask(ctx context.Context, text string) (value string, err error) {
	var answers bytes.Buffer
	if err := b.send(text, &answers); err != nil {
		return "", err
	}
	if _, err := b.idle(ctx); err != nil {
		return "", err
	}
	for answers.Len() > 0 {
		kind, body, err := pgwire.ReadMessage(&answers, answers.Len())
		switch {
		case err != nil:
			return "", err
		case kind == pgwire.ErrorResponse:
			return "", serverError(body)
		case kind == pgwire.DataRow:
			if row, _ := pgwire.TextRow(body); len(row) > 0 {
				value = row[0]
			}
		}
	}
	return value, nil
}
