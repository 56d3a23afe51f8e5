package gateway

import (
	"errors"
	"net"
	"runtime"
	"sync/atomic"
	"syscall"

	"quorate/sidecar/gateway/tracker"
	"quorate/sidecar/socket"
)

// pollers serve the sessions whose connections are sockets without TLS, both to the client and to
// this region's server. They copy what goes on without waiting, which is nearly all. The rest is
// for the session's own goroutines, up and down.
type pollers struct {
	all  []*socket.Poller
	next atomic.Uint32
}

// newPollers leaves half of the processors to other goroutines. Without pollers, if the system
// refuses one, sessions copy for themselves.
func newPollers() *pollers {
	p := &pollers{}
	for range max(1, runtime.GOMAXPROCS(0)/2) {
		one, err := socket.NewPoller()
		if err != nil {
			break
		}
		p.all = append(p.all, one)
	}
	return p
}

func (p *pollers) close() {
	for _, one := range p.all {
		one.Close()
	}
}

// take gives the session to a poller, if its connections are such.
func (p *pollers) take(s *session, c *client) {
	if len(p.all) == 0 || c.conn != c.raw {
		return
	}
	poller := p.all[int(p.next.Add(1))%len(p.all)]
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.backend.polled != nil {
		poller = s.backend.polled.Poller() // it was another client's
	} else if s.backend.pollBy(poller); s.backend.polled == nil {
		return
	}
	if polled := poller.Take(c.raw.(*heeding).Conn); polled != nil {
		s.poller, s.polled, s.client = poller, polled, polled
	}
}

// pollBy gives the connection to a poller, if it is a socket.
func (b *backend) pollBy(p *socket.Poller) {
	conn, ok := b.conn.(net.Conn)
	if !ok {
		return
	}
	if b.polled = p.Take(conn); b.polled != nil {
		b.conn = b.polled
	}
}

// atOnce reads from a connection without waiting.
type atOnce struct{ *socket.Polled }

// Read implements io.Reader.
func (c atOnce) Read(b []byte) (int, error) { return c.ReadNow(b) }

// carries reports whether the session's goroutines have nothing to do but to copy. The caller
// holds mu.
func (s *session) carries() bool {
	return s.polled != nil && s.backend.polled != nil && !s.ended && !s.holding && s.asking == nil && !s.track.Detached() &&
		!s.delivering && (s.reading == nil || s.reading.level.since == nil && !s.track.Usage().MayChangeWatched())
}

// isCarried is carries for a caller that does not hold mu.
func (s *session) isCarried() bool {
	if s.polled == nil {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.carries()
}

// carryUp copies what the client has sent, for a poller. It returns false when up has to go on; if the
// server is behind, with an empty write, which waits until there is room for the rest.
func (s *session) carryUp(in *buffer) (behind, again bool) {
	if !s.mu.TryLock() {
		return false, false
	}
	defer s.mu.Unlock()
	if !s.carries() {
		return false, false
	}
	p, err := in.read(atOnce{s.polled})
	if err != nil {
		return false, errors.Is(err, syscall.EAGAIN) // up gets other errors too
	}
	p, rest := s.upwards(in, p)
	if s.ended {
		return false, false
	}
	sent := s.backend.polled.Send(p)
	return !sent, sent && !rest && !s.clearing
}

// carryDown copies what the server has sent, for a poller. It returns false when down has to go on:
// the client is behind, or there is an event, or neither.
func (s *session) carryDown(b *backend, in *buffer) (behind bool, e tracker.Event, again bool) {
	if !s.mu.TryLock() {
		return false, tracker.More, false
	}
	defer s.mu.Unlock()
	if s.backend != b || !s.carries() {
		return false, tracker.More, false
	}
	p, err := in.read(atOnce{b.polled})
	if err != nil {
		in.keep(p)
		return false, tracker.More, errors.Is(err, syscall.EAGAIN) // down gets other errors too
	}
	p, e = s.heard(b, in, p)
	if s.clearing {
		return false, tracker.More, !s.cleared()
	}
	s.noteAnswer()
	behind = !s.polled.Send(p)
	s.delivering = behind // until down has written the rest
	return behind, e, !behind && e == tracker.More
}
