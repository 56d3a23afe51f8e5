package link

import (
	"net"
	"sync/atomic"
	"time"
)

const (
	// transferBytes within transferPause are more than pings and beats bring.
	transferBytes = 2 << 10
	// transferPause is the longest gap in a transfer. Its sender ends a connection that is stuck for longer.
	transferPause = 2 * time.Second
)

// acceptedConn is a connection that notices when a transfer is arriving. gRPC shows a message only when all of it is
// there, which can take many seconds on a narrow link.
type acceptedConn struct {
	net.Conn
	opened time.Time
	until  atomic.Int64 // until is the time since opened at which the transfer counts as over.

	// These belong to the reader.
	since time.Duration
	bytes int
}

// Read implements net.Conn.
func (c *acceptedConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if c.bytes += n; c.bytes >= transferBytes {
		now := time.Since(c.opened)
		if now-c.since < transferPause || c.bytes >= 2*transferBytes {
			c.until.Store(int64(now + transferPause))
		}
		c.since, c.bytes = now, 0
	}
	return n, err
}

// LocalAddr implements net.Conn. The address is all that gRPC shows a handler of its connection, so it has the
// method Receiving.
func (c *acceptedConn) LocalAddr() net.Addr { return acceptedAddr{c.Conn.LocalAddr(), c} }

type acceptedAddr struct {
	net.Addr
	conn *acceptedConn
}

// Receiving reports whether a transfer is arriving on the connection.
func (a acceptedAddr) Receiving() bool {
	return time.Since(a.conn.opened) < time.Duration(a.conn.until.Load())
}
