package balancer

import (
	"bufio"
	"errors"
	"net"

	"github.com/pires/go-proxyproto"
)

// ForProbes returns a listener on which a balancer may begin its health check with a PROXY header, as some do once the
// protocol is on. The header is dropped, because a probe's answer does not depend on who asks.
func (l List) ForProbes(listener net.Listener) net.Listener { return probeListener{listener, l} }

type probeListener struct {
	net.Listener
	balancers List
}

// Accept implements net.Listener. It waits for no header, which would hold up the next connection.
func (l probeListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil || !l.balancers.Has(conn.RemoteAddr()) {
		return conn, err
	}
	return &probeConn{Conn: conn}, nil
}

type probeConn struct {
	net.Conn
	reader *bufio.Reader // nil until the first Read
}

// Read implements net.Conn.
func (c *probeConn) Read(b []byte) (int, error) {
	if c.reader == nil {
		c.reader = bufio.NewReaderSize(c.Conn, 256)
		if _, err := proxyproto.Read(c.reader); err != nil && !errors.Is(err, proxyproto.ErrNoProxyProtocol) {
			return 0, err
		}
	}
	return c.reader.Read(b)
}
