package gateway

import (
	"cmp"
	"net"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"quorate/tracing/wait"
)

// requestTimes says when the gateway read the beginning of a session's newest request, and when it passed that on.
type requestTimes struct{ read, forwarded time.Time }

// noteRequest is called before the server gets something that the gateway has read at a time. The caller holds mu.
func (s *session) noteRequest(read time.Time) {
	if s.keeping != nil && s.track.Quiet() {
		s.times = requestTimes{read, time.Now()}
	}
}

// reportCommits tells the server's region when the clients of its commits get their answers. The caller holds mu, and
// delivers these answers next.
func (s *session) reportCommits(region string) {
	for commit, found := s.track.NextCommit(); found; commit, found = s.track.NextCommit() {
		a := wait.Answer{Xid: commit.Xid}
		if commit.Last {
			a.Answered = time.Now()
		}
		if commit.Only {
			a.Arrived, a.Forwarded = s.times.read, s.times.forwarded
			// While the gateway does not run, a request lies in the socket, and only the kernel knows since when.
			if arrived := a.Answered.Add(-silentFor(s.socket)); a.Arrived.Sub(arrived) > kernelTickMax {
				a.Arrived = arrived
			}
		}
		s.keeping.gateway.leaders.Joined().NoteAnswer(region, a, a.Answered.Sub(cmp.Or(a.Arrived, s.times.read)))
	}
}

// kernelTickMax is the largest error of silentFor.
const kernelTickMax = 10 * time.Millisecond

// silentFor returns how long ago data last arrived on a TCP connection; 0 for any other connection.
func silentFor(conn net.Conn) (silent time.Duration) {
	socket, ok := conn.(syscall.Conn)
	if !ok {
		return 0
	}
	if raw, err := socket.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { // It fails only if the connection is closed.
			if info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
				silent = time.Duration(info.Last_data_recv) * time.Millisecond
			}
		})
	}
	return silent
}
