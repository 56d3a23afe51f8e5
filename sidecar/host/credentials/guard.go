package credentials

import (
	"crypto/tls"
	"net"
	"sync/atomic"
)

const (
	// unprovedMax bounds the connections to a port whose callers have not shown a
	// certificate yet or, without TLS, not begun a request.
	unprovedMax = 512
	// plainBytes is what a caller without TLS has sent when a request begins: as much as
	// the opening of HTTP/2.
	plainBytes = 33
	tlsRecord  = 22 // the first byte of a TLS handshake
)

// Guard returns l with a bound on connections from unknown callers. When there are too
// many, it closes the oldest one from the address that has most of them. So a caller who
// only opens connections costs little memory, and does not keep the other regions out.
func Guard(l net.Listener) net.Listener {
	return &guard{l, NewUnknown[*guardedConn](unprovedMax)}
}

type guard struct {
	net.Listener
	unproved *Unknown[*guardedConn]
}

// Accept implements net.Listener.
func (g *guard) Accept() (net.Conn, error) {
	conn, err := g.Listener.Accept()
	if err != nil {
		return nil, err
	}
	c := &guardedConn{Conn: conn, guard: g, host: HostOf(conn)}
	if surplus := g.unproved.Add(c.host, c, func(all []*guardedConn) *guardedConn { return all[0] }); surplus != nil {
		surplus.Close()
	}
	return c, nil
}

// guardedConn is a connection whose caller may still have to prove who they are.
type guardedConn struct {
	net.Conn
	guard *guard
	host  string

	proved atomic.Bool
	read   int  // bytes, until proved; by the reader
	plain  bool // the first byte was not one of TLS
}

func (c *guardedConn) prove() {
	if !c.proved.Swap(true) {
		c.guard.unproved.Remove(c.host, c)
	}
}

// Read implements net.Conn.
func (c *guardedConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if n > 0 && !c.proved.Load() {
		if c.read == 0 {
			c.plain = b[0] != tlsRecord
		}
		if c.read += n; c.plain && c.read >= plainBytes {
			c.prove()
		}
	}
	return n, err
}

// Close implements net.Conn.
func (c *guardedConn) Close() error {
	c.prove()
	return c.Conn.Close()
}

// Proved says that the caller of a connection has shown a certificate. It does nothing
// with connections that no Guard has accepted.
func Proved(conn net.Conn) {
	for {
		switch c := conn.(type) {
		case *tls.Conn:
			conn = c.NetConn()
		case *peekedConn:
			conn = c.Conn
		case *guardedConn:
			c.prove()
			return
		default:
			return
		}
	}
}
