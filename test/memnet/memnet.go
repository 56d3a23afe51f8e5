// Package memnet is a network in memory, for tests that run under testing/synctest. The clock of
// such a test stands still while a goroutine waits for a real socket. With this network it moves
// whenever all goroutines wait, and only then: no lease or timeout ends because the machine is busy.
package memnet

import (
	"context"
	"fmt"
	"net"
	"sync"
	"syscall"
	"time"

	"google.golang.org/grpc/test/bufconn"
)

// bufferBytes is what one direction of a connection holds.
const bufferBytes = 256 << 10

// Network connects callers with listeners by address. The zero value is ready for use.
type Network struct {
	// Latency is how long each write of a caller takes. With none, any amount of work fits between
	// two timers. Set it before the first Dial.
	Latency time.Duration

	mu        sync.Mutex
	listeners map[string]*listener
	ports     int // that were handed out
}

// Listen listens at host:port. Port 0 stands for an unused one.
func (n *Network) Listen(address string) (net.Listener, error) {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if port == "0" {
		n.ports++
		address = net.JoinHostPort(host, fmt.Sprint(n.ports))
	}
	if n.listeners[address] != nil {
		return nil, fmt.Errorf("listen at %s: %w", address, syscall.EADDRINUSE)
	}
	if n.listeners == nil {
		n.listeners = map[string]*listener{}
	}
	l := &listener{bufconn.Listen(bufferBytes), n, addr(address)}
	n.listeners[address] = l
	return l, nil
}

// Dial returns when the listener at address has accepted the connection.
func (n *Network) Dial(ctx context.Context, address string) (net.Conn, error) {
	n.mu.Lock()
	l := n.listeners[address]
	n.mu.Unlock()
	if l == nil {
		return nil, fmt.Errorf("dial %s: %w", address, syscall.ECONNREFUSED)
	}
	conn, err := l.DialContext(ctx)
	if err != nil {
		return nil, fmt.Errorf("dial %s: %w", address, err)
	}
	return slowConn{conn, n.Latency}, nil
}

type listener struct {
	*bufconn.Listener
	network *Network
	address addr
}

func (l *listener) Addr() net.Addr { return l.address }

func (l *listener) Close() error {
	l.network.mu.Lock()
	defer l.network.mu.Unlock()
	if l.network.listeners[l.address.String()] == l {
		delete(l.network.listeners, l.address.String())
	}
	return l.Listener.Close()
}

type addr string

func (addr) Network() string  { return "memnet" }
func (a addr) String() string { return string(a) }

type slowConn struct {
	net.Conn
	latency time.Duration
}

func (c slowConn) Write(b []byte) (int, error) {
	time.Sleep(c.latency)
	return c.Conn.Write(b)
}
