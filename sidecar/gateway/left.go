package gateway

import (
	"errors"
	"net"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// leftEvery is how often the gateway looks whether a client that waits is still there.
const leftEvery = 500 * time.Millisecond

// errLeft: the client has gone away while it waited for its session, or for a server.
var errLeft = errors.New("the client has left")

// whileHere calls left if the client goes away before the caller calls stop. Nobody reads from
// the connection meanwhile.
func whileHere(conn net.Conn, left func()) (stop func()) {
	over, ended := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(ended)
		tick := time.NewTicker(leftEvery)
		defer tick.Stop()
		for {
			select {
			case <-over:
				return
			case <-tick.C:
			}
			if hasLeft(conn) {
				left()
				return
			}
		}
	}()
	return sync.OnceFunc(func() {
		close(over)
		<-ended
	})
}

// hasLeft reports whether the other end has closed the connection, even if it has sent
// something before.
func hasLeft(conn net.Conn) bool { return polled(conn, unix.POLLRDHUP) }

// hasSent reports whether a read would return at once.
func hasSent(conn net.Conn) bool { return polled(conn, unix.POLLIN) }

// polled reports whether a socket has one of some events, or is closed. What is no socket has none.
func polled(conn net.Conn, events int16) (has bool) {
	s, ok := conn.(syscall.Conn)
	if !ok {
		return false
	}
	raw, err := s.SyscallConn()
	if err == nil {
		err = raw.Control(func(fd uintptr) {
			n, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: events}}, 0)
			has = err == nil && n > 0
		})
	}
	return has || err != nil
}
