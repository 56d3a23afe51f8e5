package peer

import (
	"net"
	"runtime"
	"sync/atomic"
)

// departure says whether an Accept is on its way from Send to a sender's socket.
type departure struct{ state atomic.Int32 }

const (
	departed  = iota
	departing // LetAcceptsLeave waits for it
	stuck     // it has waited in vain, and does not again before the link has written everything
)

// yieldsMax bounds LetAcceptsLeave. A frame needs two turns of gRPC's goroutine, which yields once
// before it writes a small one, and one of the sender's if the frame is large.
const yieldsMax = 8

// LetAcceptsLeave gives the processor to gRPC until the Accepts that were sent so far have reached their
// sockets. A log calls it before it flushes: Go leaves a processor with a goroutine that is in a system
// call, for up to some milliseconds. With one processor the followers would hear of an entry only after
// the leader's own flush, and a commit would take two flushes in a row.
//
// It waits for no network: a link that cannot write is given a few turns once, and then passed over.
func (t *Transport) LetAcceptsLeave() {
	yields := 0
	for _, s := range *t.senders.Load() {
		state := &s.main.accept.state
		for ; yields < yieldsMax && state.Load() == departing; yields++ {
			runtime.Gosched()
		}
		state.CompareAndSwap(departing, stuck)
	}
}

// watchedConn is the socket of a sender's stream, beneath TLS.
type watchedConn struct {
	net.Conn
	sender *sender
	track  *tracker
	meter  *meter
}

// Write notes the departure if gRPC has taken all that there is to send, so that b is the rest of it.
func (c watchedConn) Write(b []byte) (int, error) {
	s := c.sender
	last := s.accept.state.Load() != departed && c.track.unwritten.Load() == 0 && !s.hasQueued()
	c.meter.written.Add(uint64(len(b)))
	n, err := c.Conn.Write(b)
	if last {
		s.accept.state.Store(departed)
	}
	return n, err
}
