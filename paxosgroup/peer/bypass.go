package peer

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"quorate/paxosgroup"
	"quorate/paxosgroup/paxospb"
)

// A beat in the passing lane still waits behind what gRPC and the kernel hold, about 100 kB. That takes three seconds
// at 256 kbit/s, which is two leases. So while bytes wait in the first connection, a copy of each beat takes a
// connection that carries nothing else: the bypass.
//
// Small packets may pass where large ones vanish, and beats alone would then keep a leader in office that can commit
// nothing. So a copy leaves only if the peer has acknowledged more bytes of the first connection since the last copy.
// When entries stop arriving, beats stop at once, as they do without a bypass.
//
// A copy is a repeated message, which the protocol allows. It grants a lease by the same rules as the original.

// Metered is a connection that knows how many of its bytes have arrived. Only such a connection gets a bypass.
type Metered interface {
	// Acknowledged returns how many bytes the other end has received without a gap.
	Acknowledged() uint64
}

const (
	// backlogMin is more than beats and a few small commits have in flight.
	backlogMin = 4 << 10
	// bypassPause is the least time between two frames of a bypass, so that it takes little of a narrow link.
	bypassPause = 80 * time.Millisecond
	// arrearsEvery is the same for reports of lag, of which each group has its own.
	arrearsEvery = time.Second
)

// meter follows the bytes of a sender's first connection.
type meter struct {
	conn         atomic.Pointer[Metered] // nil: it does not tell
	written      atomic.Uint64           // including those of a Write that has not returned
	acknowledged atomic.Uint64           // as of the last call of advanced
}

// backlogged reports whether bytes may be waiting. It asks no kernel, so an idle link costs little.
func (m *meter) backlogged() bool { return m.written.Load() > m.acknowledged.Load()+backlogMin }

// advanced reports whether bytes have arrived since the last call.
func (m *meter) advanced() bool {
	now := (*m.conn.Load()).Acknowledged()
	return now > m.acknowledged.Swap(now)
}

// bypass holds the copies that wait for the first connection to advance.
type bypass struct {
	meter *meter
	wake  chan struct{} // holds a token when a copy has been added

	mu     sync.Mutex
	copies map[copyKey]GroupMessage // only the latest of each kind, because it says all that earlier ones did
}

type copyKey struct {
	group paxosgroup.GroupID
	kind  paxosgroup.MessageKind
}

// copyAhead gives the bypass a copy of a message that must not wait behind a backlog. Those are beats, their answers,
// and the heartbeats that tell a follower how far behind it is.
func (s *sender) copyAhead(g paxosgroup.GroupID, m *paxosgroup.Message) {
	if !isBeat(m) && m.Overdue == 0 {
		return
	}
	b := s.bypass.Load()
	if b == nil || !b.meter.backlogged() {
		return
	}
	copied := GroupMessage{Group: g, Message: *m}
	copied.Message.Chosen = 0 // or the follower would fetch the entries that the copy has passed
	b.mu.Lock()
	b.copies[copyKey{g, m.Kind}] = copied
	b.mu.Unlock()
	select {
	case b.wake <- struct{}{}:
	default:
	}
}

// take appends the copies that may leave now.
func (b *bypass) take(to []GroupMessage, arrearsToo bool) []GroupMessage {
	advanced := b.meter.advanced()
	b.mu.Lock()
	defer b.mu.Unlock()
	if !b.meter.backlogged() {
		clear(b.copies) // the originals are not held up
	}
	for key, m := range b.copies {
		if advanced && (arrearsToo || isBeat(&m.Message)) {
			to = append(to, m)
			delete(b.copies, key)
		}
	}
	return to
}

// keepBypass keeps a bypass for the first connection until ctx ends. That connection works without one, and reports
// why a peer cannot be reached.
func (s *sender) keepBypass(ctx context.Context, first *meter) {
	for {
		err := s.runBypass(ctx, first)
		if ctx.Err() != nil {
			return
		}
		s.transport.cfg.Logger.Debug("no connection for beats that pass a backlog, retrying", "peer", s.id, "err", err)
		select {
		case <-ctx.Done():
			return
		case <-time.After(reconnectMax):
		}
	}
}

// runBypass opens a connection, and sends copies on it until it breaks.
func (s *sender) runBypass(ctx context.Context, first *meter) error {
	conn, err := s.newClient(func(ctx context.Context, address string) (net.Conn, error) {
		return s.transport.cfg.Dial(ctx, address, true)
	})
	if err != nil {
		return err
	}
	defer conn.Close()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	stream, err := s.greetForBypass(ctx, conn)
	if err != nil {
		return err
	}
	var receiving sync.WaitGroup
	defer receiving.Wait()
	defer cancel(nil)
	receiving.Go(func() { cancel(endOf(stream)) })

	b := &bypass{meter: first, wake: make(chan struct{}, 1), copies: map[copyKey]GroupMessage{}}
	s.bypass.Store(b)
	defer s.bypass.Store(nil)
	var f frame
	var arrearsDue time.Time
	for {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-b.wake:
		}
		f.reset()
		arrearsToo := time.Now().After(arrearsDue)
		if f.messages = b.take(f.messages, arrearsToo); len(f.messages) > 0 {
			if arrearsToo {
				arrearsDue = time.Now().Add(arrearsEvery)
			}
			f.flushed, f.disks = s.transport.flushed(f.disks)
			_ = stream.SendMsg(&f) // a failure ends the stream, and endOf returns the cause
		}
		select {
		case <-ctx.Done():
		case <-time.After(bypassPause):
		}
	}
}

// greetForBypass opens the stream of a bypass, and checks who is at the other end.
func (s *sender) greetForBypass(ctx context.Context, conn *grpc.ClientConn) (paxospb.Peer_MessagesClient, error) {
	unanswered := time.AfterFunc(helloWithin, func() { conn.Close() })
	defer unanswered.Stop()
	hello := s.transport.hello(s.id)
	hello.Beats, hello.Bulk = true, true
	stream, _, err := s.greet(ctx, conn, hello)
	return stream, err
}
