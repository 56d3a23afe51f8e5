package databasecommand

import (
	"errors"
	"io"
	"net"
	"os"
	"slices"

	"quorate/sidecar/gateway/tracker"
	"quorate/sidecar/postgres/pgwire"
)

// Read implements io.Reader.
func (c *Conn) Read(p []byte) (int, error) {
	c.reading.Lock()
	defer c.reading.Unlock()
	for len(c.unread) == 0 {
		if c.isClosed() {
			return 0, net.ErrClosed
		}
		if c.failed {
			return 0, io.EOF
		}
		n, err := c.Conn.Read(p)
		if n == 0 {
			if err != nil && !errors.Is(err, os.ErrDeadlineExceeded) {
				c.mu.Lock()
				held := c.finishLocked()
				c.mu.Unlock()
				endAll(held)
			}
			return 0, err
		}
		c.unread = c.received(p[:n]) // it is within p only if it fits
	}
	n := copy(p, c.unread)
	if c.unread = c.unread[n:]; len(c.unread) == 0 {
		c.unread = nil
	}
	return n, nil
}

func (c *Conn) isClosed() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.closed
}

// wantedOfServer needs mu.
func (c *Conn) wantedOfServer(kind byte) int {
	if kind == pgwire.ReadyForQuery || kind == pgwire.ParameterStatus || kind == pgwire.ErrorResponse && c.last.refusal != nil {
		return textBytesMax
	}
	return 0
}

// received takes what the server sends, and returns what the client is to get. It ends the preparations that are over.
func (c *Conn) received(b []byte) []byte {
	var over []hold
	c.mu.Lock()
	b = c.down.Join(b)
	at := c.down.Body(b)
	for at < len(b) {
		head, whole := c.down.Next(b[at:], c.wantedOfServer)
		if head == nil {
			break
		}
		if kind := head[0]; kind != pgwire.DataRow && kind != pgwire.CopyData {
			if err := c.finishCommand(kind); err != nil {
				over, c.failed = append(over, c.finishLocked()...), true
				b = slices.Concat(b[:at], c.errorResponse(err, "FATAL"))
				at = len(b)
				break
			}
			c.client.noteEncoding(kind, head[pgwire.HeaderBytes:])
			instead := c.reword(head, whole)
			over = c.finished(over, head)
			if instead != nil {
				b, head = slices.Concat(b[:at], instead, b[at+len(head):]), instead
			}
		}
		at += len(head)
	}
	if len(over) > 0 {
		c.ending = true
		c.mu.Unlock()
		endAll(over)
		c.mu.Lock()
		c.ending = false
	}
	c.changed.Broadcast()
	c.mu.Unlock()
	return b[:at]
}

// finishCommand calls Prepared.Finish if a message of some kind reports the success of the last command. The caller holds
// mu, which is free meanwhile.
func (c *Conn) finishCommand(kind byte) error {
	finish := c.last.finish
	if finish == nil || kind != pgwire.CommandComplete || c.last.request != c.requests.Head() {
		return nil
	}
	c.last.finish = nil
	c.mu.Unlock()
	defer c.mu.Lock()
	return finish()
}

// reword returns what the client gets instead of the head of a message; nil: that itself. The caller holds mu.
func (c *Conn) reword(head []byte, whole bool) (instead []byte) {
	last := &c.last
	switch {
	case last.request == 0 || last.request != c.requests.Head():
		return nil
	case head[0] == pgwire.CommandComplete && last.warning != nil:
		instead = slices.Concat(last.warning, head)
	case head[0] == pgwire.ErrorResponse && whole && string(pgwire.Field(head[pgwire.HeaderBytes:], 'V')) == "ERROR":
		instead = last.refusal
	default:
		return nil
	}
	*last = outcome{}
	return instead
}

// finished takes the head of a message, and moves the preparations that end with it to over. The caller holds mu.
func (c *Conn) finished(over []hold, head []byte) []hold {
	done, ready := c.requests.Received(head[0]), head[0] == pgwire.ReadyForQuery && len(head) > pgwire.HeaderBytes
	if ready {
		c.status = head[pgwire.HeaderBytes]
	}
	c.held = slices.DeleteFunc(c.held, func(h hold) bool {
		// The server had no earlier request, so each ReadyForQuery follows the command.
		ends := ready && c.status == tracker.Idle || done == h.request && h.command.Verb.RunsAlone()
		if ends {
			over = append(over, h)
		}
		return ends
	})
	return over
}
