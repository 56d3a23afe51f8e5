package link

import (
	"net"
	"time"

	"golang.org/x/sys/unix"
)

// BBR is the algorithm of congestion control that keeps its rate when packets are lost at random. Under cubic, the
// usual default, a loss of 0.5 % leaves about 3 Mbit/s of any link whose round trip takes 60 ms.
const BBR = "bbr"

// unsentBytesMax bounds what waits in a socket. The kernel would take several megabytes, and on a narrow link
// every ping and every small answer would wait for seconds behind them.
const unsentBytesMax = 32 << 10

func control(conn *net.TCPConn, do func(fd int)) {
	if raw, err := conn.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { do(int(fd)) }) // it fails only if the connection is closed
	}
}

// tune sets the options of an established connection. Before that, the algorithm of a route would override the
// choice. A connection works without any of them, and State tells which algorithm it has.
func tune(conn *net.TCPConn, silence time.Duration) {
	control(conn, func(fd int) {
		_ = unix.SetsockoptString(fd, unix.IPPROTO_TCP, unix.TCP_CONGESTION, BBR)
		_ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT, unsentBytesMax)
		_ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(silence.Milliseconds()))
	})
}

// Listener returns l with the options of a link on each connection that it accepts.
func Listener(l net.Listener) net.Listener { return listener{l} }

type listener struct{ net.Listener }

// Accept implements net.Listener.
func (l listener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	if tcp, ok := conn.(*net.TCPConn); ok {
		tune(tcp, 0) // the server's pings find a silent caller
		conn = restarting(tcp)
	}
	return &acceptedConn{Conn: conn, opened: time.Now()}, nil
}
