package peer

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/paxosgroup"
	"quorate/paxosgroup/paxospb"
)

// sender is one outgoing stream to one peer.
type sender struct {
	transport *Transport
	id        paxosgroup.ReplicaID
	address   string
	bulk      bool
	wake      chan struct{} // holds a token when the queue has something that kick has not sent
	accept    departure
	passing   atomic.Pointer[passingLane] // nil: the connection has none
	bypass    atomic.Pointer[bypass]      // nil: there is none

	// sending is held while a frame is passed to gRPC, which may block unless track
	// says that it cannot. If both are needed, take it before mu.
	sending sync.Mutex
	out     paxospb.Peer_MessagesClient // nil if there is no stream
	track   *tracker                    // of out
	frame   frame

	mu        sync.Mutex
	connected bool
	lastError string
	queue     []outgoing
	bytes     int // of queue
	sent      uint64
	frames    uint64
	dropped   uint64
}

// outgoing is a message in a queue.
type outgoing struct {
	GroupMessage
	entries *encodedEntries // nil: encoded with the message
	weight  int
}

func newSender(t *Transport, id paxosgroup.ReplicaID, address string, bulk bool) *sender {
	return &sender{transport: t, id: id, address: address, bulk: bulk, wake: make(chan struct{}, 1)}
}

func (s *sender) state() PeerState {
	s.mu.Lock()
	defer s.mu.Unlock()
	return PeerState{
		ID: s.id, Address: s.address, Connected: s.connected, LastError: s.lastError,
		Sent: s.sent, Frames: s.frames, Dropped: s.dropped, Queued: len(s.queue), QueuedBytes: s.bytes,
	}
}

// Weight returns the approximate size of a message in memory and on the wire.
func (m *GroupMessage) Weight() int { return weight(&m.Message) }

func weight(m *paxosgroup.Message) int {
	n := 128 + 8*len(m.Slots)
	for i := range m.Accepted {
		n += 96 + len(m.Accepted[i].Entry.Payload)
	}
	for i := range m.Entries {
		n += 96 + len(m.Entries[i].Entry.Payload)
	}
	return n
}

// enqueue adds a message to the queue, and returns false if there was no room. The
// caller must call kick afterwards.
func (s *sender) enqueue(m outgoing) bool {
	cfg := &s.transport.cfg
	bytesMax := cfg.QueueBytesMax
	if s.bulk {
		bytesMax = cfg.BulkBytesMax
	}
	m.weight = m.Weight()
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.connected || len(s.queue) >= cfg.QueueMessagesMax || len(s.queue) > 0 && s.bytes+m.weight > bytesMax {
		s.dropped++
		return false
	}
	s.queue = append(s.queue, m)
	s.bytes += m.weight
	if m.entries != nil {
		s.accept.state.CompareAndSwap(departed, departing)
	}
	return true
}

// inlineBytesMax is how much the caller of Send sends itself.
const inlineBytesMax = 64 << 10

// kick makes the queue be sent. If the link is idle it does so itself, which avoids
// another goroutine. gRPC blocks a sender only while more than 64 KiB of the stream are
// unwritten, and here nothing is.
func (s *sender) kick() {
	if s.sending.TryLock() {
		if s.out != nil && s.track.unwritten.Load() == 0 && s.take(inlineBytesMax) {
			// If this fails the stream has ended, which its own goroutine notices.
			_ = s.out.SendMsg(&s.frame)
			s.frame.reset()
		}
		s.sending.Unlock()
	}
	if s.hasQueued() {
		select {
		case s.wake <- struct{}{}:
		default:
		}
	}
}

func (s *sender) hasQueued() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.queue) > 0
}

// take moves what is queued, up to a frame's size, into the frame and reports
// whether there was anything. With a limit it takes all or nothing. Called with
// sending held.
func (s *sender) take(limit int) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.queue) == 0 || limit > 0 && s.bytes > limit {
		return false
	}
	f := &s.frame
	f.reset()
	n, size := 0, 0
	for n < len(s.queue) {
		w := s.queue[n].weight
		if n > 0 && size+w > s.transport.cfg.FrameBytesMax {
			break
		}
		f.messages = append(f.messages, s.queue[n].GroupMessage)
		f.entries = append(f.entries, s.queue[n].entries)
		size += w
		n++
	}
	rest := copy(s.queue, s.queue[n:])
	clear(s.queue[rest:])
	s.queue = s.queue[:rest]
	if rest == 0 && cap(s.queue) > queueKeptMax {
		s.queue = nil
	}
	s.bytes -= size
	f.flushed, f.disks = s.transport.flushed(f.disks[:0]) // not earlier: queued messages may depend on it
	s.sent += uint64(n)
	s.frames++
	return true
}

const queueKeptMax = 1024

// reset empties f for reuse.
func (f *frame) reset() {
	if cap(f.messages) > queueKeptMax {
		f.messages, f.entries = nil, nil
	}
	clear(f.messages)
	clear(f.entries)
	f.hello, f.messages, f.entries, f.flushed, f.disks = nil, f.messages[:0], f.entries[:0], 0, f.disks[:0]
}

// sendQueued sends until the queue is empty, and may block in gRPC.
func (s *sender) sendQueued() error {
	s.sending.Lock()
	defer s.sending.Unlock()
	for s.take(0) {
		if err := s.out.SendMsg(&s.frame); err != nil {
			return err
		}
	}
	s.frame.reset()
	return nil
}

// ping sends a frame without messages.
func (s *sender) ping() error {
	s.sending.Lock()
	defer s.sending.Unlock()
	s.frame.reset()
	s.frame.flushed, s.frame.disks = s.transport.flushed(s.frame.disks[:0])
	return s.out.SendMsg(&s.frame)
}

// setStream sets the stream to send on. Messages of the previous one are lost.
func (s *sender) setStream(out paxospb.Peer_MessagesClient, track *tracker) {
	s.sending.Lock()
	defer s.sending.Unlock()
	s.out, s.track = out, track
	s.frame.reset()
	s.frame.track = track
}

func (s *sender) setConnected(connected bool, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.connected = connected
	s.lastError = ""
	if err != nil {
		s.lastError = err.Error()
	}
	if !connected {
		s.dropped += uint64(len(s.queue))
		s.queue, s.bytes = nil, 0
	}
}

var (
	errDead     = errors.New("no reply within 2 s")
	errStopping = errors.New("transport is stopping")
)

// run connects, and reconnects, until ctx ends.
func (s *sender) run(ctx context.Context) {
	log := s.transport.cfg.Logger.With("peer", s.id, "address", s.address, "bulk", s.bulk)
	backoff := reconnectMin
	logged := ""
	for {
		established := false
		err := s.stream(ctx, func() {
			established = true
			log.Info("peer connected")
			s.setConnected(true, nil)
		})
		s.setConnected(false, err)
		if ctx.Err() != nil {
			return
		}
		if established {
			backoff, logged = reconnectMin, ""
		}
		cause := status.Code(err).String() // the text may name a port that is another one at each attempt
		switch status.Code(err) {
		case codes.FailedPrecondition, codes.PermissionDenied:
			backoff, cause = refusedBackoff, err.Error()
		case codes.DataLoss:
			backoff = refusedBackoff
			if told := s.transport.cfg.Superseded; told != nil {
				told(s.id, status.Convert(err).Message())
			}
		}
		if cause != logged {
			// Log each cause once, not each attempt.
			log.Warn("no connection to the sidecar of another region, retrying", "err", err)
			logged = cause
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(backoff/2 + rand.N(backoff/2)):
		}
		backoff = min(2*backoff, reconnectMax)
	}
}

// newClient returns a connection to the peer, which is opened at its first use.
func (s *sender) newClient(dial func(ctx context.Context, address string) (net.Conn, error)) (*grpc.ClientConn, error) {
	conn, err := grpc.NewClient("passthrough:///"+s.address,
		grpc.WithTransportCredentials(s.transport.cfg.Credentials),
		grpc.WithContextDialer(dial),
		grpc.WithDisableRetry(),
		grpc.WithReadBufferSize(32<<10),
		grpc.WithWriteBufferSize(writeBufferBytes),
		grpc.WithStaticStreamWindowSize(replyWindowBytes), // else gRPC measures the link with pings
		grpc.WithDefaultCallOptions(grpc.CallContentSubtype(codecName)))
	if err != nil {
		return nil, fmt.Errorf("dial: %w", err)
	}
	return conn, nil
}

// greet opens a stream, and returns it with the peer's hello if the expected replica has answered.
func (s *sender) greet(ctx context.Context, conn *grpc.ClientConn, hello *paxospb.Hello) (paxospb.Peer_MessagesClient, *paxospb.Hello, error) {
	stream, err := paxospb.NewPeerClient(conn).Messages(ctx)
	if err != nil {
		return nil, nil, err
	}
	// An error in sending is io.EOF; receiving returns the cause.
	_ = stream.SendMsg(&frame{hello: hello})
	reply, err := stream.Recv()
	if err != nil {
		return nil, nil, err
	}
	h, cfg := reply.GetHello(), &s.transport.cfg
	if h.GetClusterId() != cfg.ClusterID || h.GetSender() != uint32(s.id) || h.GetVersion() != ProtocolVersion {
		return nil, nil, status.Errorf(codes.FailedPrecondition, "expected replica %d of cluster %q in protocol version %d, but replica %d of cluster %q in version %d answered: correct the address or the cluster id",
			s.id, cfg.ClusterID, ProtocolVersion, h.GetSender(), h.GetClusterId(), h.GetVersion())
	}
	if _, err := s.transport.vouch(stream.Context(), s.id); err != nil {
		return nil, nil, err
	}
	return stream, h, nil
}

// stream opens one stream and sends on it until it breaks.
func (s *sender) stream(ctx context.Context, established func()) error {
	cfg := &s.transport.cfg
	track, meter := new(tracker), new(meter)
	conn, err := s.newClient(func(ctx context.Context, address string) (net.Conn, error) {
		conn, err := cfg.Dial(ctx, address, s.bulk)
		if err != nil || s.bulk {
			return conn, err
		}
		if metered, ok := conn.(Metered); ok {
			meter.conn.Store(&metered)
		}
		return watchedConn{conn, s, track, meter}, nil
	})
	if err != nil {
		return err
	}
	defer conn.Close()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	watchdog := time.AfterFunc(DeadAfter, func() { cancel(errDead) })
	defer watchdog.Stop()
	// If we gave up ourselves, the stream's error is only a consequence.
	because := func(err error) error {
		if cause := context.Cause(ctx); cause != nil {
			return cause
		}
		return err
	}

	hello := s.transport.hello(s.id)
	hello.Bulk = s.bulk
	stream, theirs, err := s.greet(ctx, conn, hello)
	if err != nil {
		return because(err)
	}
	if err := s.transport.admit(theirs); err != nil {
		return err
	}
	if err := s.transport.meet(theirs); err != nil {
		return status.Error(codes.FailedPrecondition, err.Error())
	}
	if met := cfg.Met; met != nil {
		met(s.id)
	}
	watchdog.Reset(DeadAfter)
	s.setStream(stream, track)
	defer s.setStream(nil, nil)
	established()

	received := make(chan struct{})
	go func() {
		defer close(received)
		for {
			if _, err := stream.Recv(); err != nil {
				cancel(err)
				return
			}
			watchdog.Reset(DeadAfter)
		}
	}()
	defer func() { <-received }()
	if !s.bulk {
		var passing sync.WaitGroup
		passing.Go(func() { cancel(s.passBeats(ctx, conn, track)) })
		if meter.conn.Load() != nil {
			passing.Go(func() { s.keepBypass(ctx, meter) })
		}
		defer passing.Wait()
	}
	defer cancel(nil)

	ping := time.NewTimer(untilPing())
	defer ping.Stop()
	for {
		var err error
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-s.wake:
			err = s.sendQueued()
		case <-ping.C:
			err = s.ping()
			ping.Reset(untilPing())
		}
		if err != nil {
			<-ctx.Done()
			return context.Cause(ctx)
		}
	}
}
