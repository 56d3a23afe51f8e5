package link

import (
	"net"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// restartAfter is for how long no bytes must have waited before BBR is restarted. It fits three times into
	// BBR's ten seconds, so that a burst in between does not make the restart late.
	restartAfter = 3 * time.Second
	// lookEvery is how often a writer looks whether bytes wait.
	lookEvery = 200 * time.Millisecond

	// reno is the algorithm that every kernel has, and that every user may choose.
	reno = "reno"
	// withoutLoss is TCP_CA_Open, the state of a connection that is not recovering from a loss.
	withoutLoss = 0
)

// restartingConn keeps BBR from delaying small messages.
//
// Every ten seconds, BBR lets only four packets be in flight for 0.2 s, to measure the round trip without its own queue. Small
// commits make no queue, but on a long link more than four are in flight, and the others then wait for a whole round trip.
// A restart begins the ten seconds again, and keeps the window. A connection that fills its link is left alone, because it
// needs both that measurement and what BBR has learned of the rate, unless that rate has just fallen: see fall.go.
//
// Writers do the work, so a silent connection needs no timer.
type restartingConn struct {
	*net.TCPConn

	mu       sync.Mutex
	schedule restartSchedule

	drained atomic.Bool // a writer has found no bytes waiting; a sample resets it
}

func restarting(tcp *net.TCPConn) *restartingConn {
	return &restartingConn{TCPConn: tcp, schedule: restartSchedule{calmSince: time.Now()}}
}

// Write implements net.Conn.
func (c *restartingConn) Write(b []byte) (int, error) {
	c.mu.Lock()
	if c.schedule.isDue(time.Now(), c.look) {
		control(c.TCPConn, restartBBR)
	}
	c.mu.Unlock()
	return c.TCPConn.Write(b)
}

func (c *restartingConn) look() *unix.TCPInfo {
	info := infoOf(c.TCPConn)
	if info != nil && info.Notsent_bytes == 0 {
		c.drained.Store(true)
	}
	return info
}

// restartSchedule decides when BBR is restarted.
type restartSchedule struct {
	looked    time.Time
	calmSince time.Time // the last restart, or the last look that found bytes waiting
	fall      fall
}

// isDue reports whether to restart now. It calls look at most every lookEvery.
func (s *restartSchedule) isDue(now time.Time, look func() *unix.TCPInfo) bool {
	if now.Sub(s.looked) < lookEvery {
		return false
	}
	s.looked = now
	info := look()
	if info != nil && s.fall.isDue(now, info) {
		s.calmSince = now
		return true
	}
	if info == nil || info.Notsent_bytes > 0 {
		s.calmSince = now
		return false
	}
	// During a recovery BBR remembers the window from before the loss, which a restart would forget.
	if now.Sub(s.calmSince) < restartAfter || info.Ca_state != withoutLoss {
		return false
	}
	s.calmSince = now
	return true
}

// restartBBR restarts the algorithm of a socket that has BBR. The kernel does that only at a change of algorithm.
func restartBBR(fd int) {
	if present, _ := unix.GetsockoptString(fd, unix.IPPROTO_TCP, unix.TCP_CONGESTION); present != BBR {
		return
	}
	// A route can give BBR to a user who may not choose it. An unused socket shows whether there is a way back from reno.
	trial, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return
	}
	defer unix.Close(trial)
	if throughReno(trial) == nil {
		_ = throughReno(fd) // a route that locks its algorithm refuses the first step
	}
}

func throughReno(fd int) error {
	if err := unix.SetsockoptString(fd, unix.IPPROTO_TCP, unix.TCP_CONGESTION, reno); err != nil {
		return err
	}
	return unix.SetsockoptString(fd, unix.IPPROTO_TCP, unix.TCP_CONGESTION, BBR)
}
