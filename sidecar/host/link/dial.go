package link

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"time"
)

// Use says what a connection is for.
type Use struct {
	// Silence is for how long the other end may acknowledge nothing before the kernel ends the connection.
	Silence time.Duration
	// Entries marks the connection on which a leader proposes.
	Entries bool
	// Ballast marks a connection that only measures the link. What it has not sent when it is closed is dropped.
	Ballast bool
}

const (
	// headStart is how long one address is tried alone, as in RFC 8305.
	headStart = 250 * time.Millisecond
	// allBegunWithin shortens that for a name with many addresses.
	allBegunWithin = time.Second
)

// Dialer opens all connections of a process to other regions. The zero value is ready for use.
type Dialer struct {
	names names

	mu    sync.Mutex
	links map[string]*link // by the address that was dialled
}

// Dial connects to host:port.
func (d *Dialer) Dial(ctx context.Context, address string, use Use) (net.Conn, error) {
	name, port, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}
	if name == "" {
		name = "127.0.0.1"
	}
	addresses, err := d.names.resolve(ctx, name)
	if err != nil {
		return nil, err
	}
	tcp, err := dialAny(ctx, addresses, port)
	if err != nil {
		return nil, err
	}
	tune(tcp, use.Silence)
	if use.Ballast {
		_ = tcp.SetLinger(0) // it fails only if the connection is closed
	}
	return d.watch(address, tcp, use), nil
}

// dialAny begins an attempt at one address after the other, and returns the first connection.
func dialAny(ctx context.Context, addresses []netip.Addr, port string) (winner *net.TCPConn, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	type attempt struct {
		conn net.Conn
		err  error
	}
	ended := make(chan attempt)
	for begun, running := 0, 0; running > 0 || begun < len(addresses) && winner == nil; {
		var next <-chan time.Time
		if begun < len(addresses) && winner == nil {
			to := net.JoinHostPort(addresses[begun].Unmap().String(), port)
			go func() {
				conn, err := new(net.Dialer).DialContext(ctx, "tcp", to)
				ended <- attempt{conn, err}
			}()
			begun, running, next = begun+1, running+1, time.After(min(headStart, allBegunWithin/time.Duration(len(addresses))))
		}
		select {
		case <-next:
		case a := <-ended:
			switch running--; {
			case a.err != nil && err == nil:
				err = a.err
			case a.err != nil:
				err = fmt.Errorf("%w; %w", err, a.err)
			case winner != nil:
				a.conn.Close()
			default:
				winner = a.conn.(*net.TCPConn)
				cancel()
			}
		}
	}
	if winner != nil {
		return winner, nil
	}
	return nil, err
}
