package results

import (
	"crypto/cipher"
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"quorate/replication/entry"
)

// Conn is a session with this region's server. One goroutine may read while others write.
type Conn struct {
	net.Conn
	board *Board
	tag   entry.Tag
	aead  cipher.AEAD

	unread  []byte      // for the next Read
	reading atomic.Bool // a Read waits for the server

	writing sync.Mutex // held for a whole Write, so that the server gets the bytes in the order in which exchange has seen them

	mu       sync.Mutex
	exchange exchange
	settled  chan struct{} // closed when the answer for a transaction is whole or will never be; nil: nobody waits
	awaited  uint64        // that transaction
}

// Read implements io.Reader.
func (c *Conn) Read(p []byte) (int, error) {
	for len(c.unread) == 0 {
		c.reading.Store(true)
		n, err := c.Conn.Read(p)
		if n == 0 {
			c.reading.Store(false)
			return 0, err
		}
		c.mu.Lock()
		c.reading.Store(false)
		c.unread = c.exchange.received(p[:n]) // it is within p only if it fits
		if c.settled != nil && !c.exchange.expects(c.awaited) {
			close(c.settled)
			c.settled = nil
		}
		c.mu.Unlock()
	}
	n := copy(p, c.unread)
	if c.unread = c.unread[n:]; len(c.unread) == 0 {
		c.unread = nil
	}
	return n, nil
}

// Write implements io.Writer.
func (c *Conn) Write(p []byte) (int, error) {
	c.writing.Lock()
	defer c.writing.Unlock()
	c.mu.Lock()
	out := c.exchange.sent(p)
	c.mu.Unlock()
	if len(out) > 0 {
		if _, err := c.Conn.Write(out); err != nil {
			return 0, err
		}
	}
	return len(p), nil
}

// await reports whether Read has settled the answer for a transaction in time. The caller holds mu.
func (c *Conn) await(xid uint64) bool {
	if c.awaited = xid; c.settled == nil {
		c.settled = make(chan struct{})
	}
	settled, late := c.settled, time.NewTimer(answerWithin)
	defer late.Stop()
	c.mu.Unlock()
	defer c.mu.Lock()
	select {
	case <-settled:
		return true
	case <-late.C:
		return false
	}
}

// Close implements io.Closer.
func (c *Conn) Close() error {
	c.board.forget(c)
	return c.Conn.Close()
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
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.unread) > 0 || c.exchange.down.Keeps() {
		return nil
	}
	return c.Conn
}
