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

// errLeft: the client has gone away while it waited for its session.
var errLeft = errors.New("the client has left")

// whileHere calls left if the client goes away before the caller calls stop. Nobody reads from
// the connection meanwhile.
func whileHere(conn net.Conn, left func()) (stop func()) {
	s, ok := conn.(syscall.Conn)
	if !ok {
		return func() {}
	}
	raw, err := s.SyscallConn()
	if err != nil {
		return func() {}
	}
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
			if hasLeft(raw) {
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
func hasLeft(raw syscall.RawConn) bool {
	left := false
	err := raw.Control(func(fd uintptr) {
		at := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLRDHUP}}
		n, err := unix.Poll(at, 0)
		left = err == nil && n > 0
	})
	return left || err != nil
}
