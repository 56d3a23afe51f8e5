package peer

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/paxosgroup"
	"quorate/paxosgroup/paxospb"
)

// server takes the streams of peers.
type server struct {
	paxospb.UnimplementedPeerServer
	transport *Transport
}

// receiver is one incoming stream.
type receiver struct {
	addr  ReceivingAddr // nil: the connection cannot tell
	once  sync.Once
	ended chan struct{}
	err   error // why; set before ended is closed
}

func (r *receiver) end(err error) {
	r.once.Do(func() {
		r.err = err
		close(r.ended)
	})
}

// Messages serves one stream. The handler itself only waits, since nothing else
// ends a receive: returning from it does.
func (s *server) Messages(stream paxospb.Peer_MessagesServer) error {
	t := s.transport
	r := &receiver{addr: receivingOn(stream.Context()), ended: make(chan struct{})}
	t.mu.Lock()
	if t.closed {
		t.mu.Unlock()
		return status.Error(codes.Unavailable, errStopping.Error())
	}
	t.running.Add(1)
	t.mu.Unlock()

	// A later frame may take any time on a narrow link. The server's pings end a connection on which no byte arrives.
	mute := time.AfterFunc(helloWithin, func() { r.end(status.Error(codes.DeadlineExceeded, "no hello within 5 s")) })
	defer mute.Stop()
	welcome := make(chan streamID, 1)
	go func() {
		defer t.running.Done()
		r.end(t.receive(stream, r, welcome))
	}()

	alive := time.NewTimer(untilPing())
	defer alive.Stop()
	reply := &paxospb.Reply{}
	for {
		select {
		case <-r.ended:
			return r.err
		case <-t.stopping:
			return status.Error(codes.Unavailable, errStopping.Error())
		case id := <-welcome:
			if mute.Stop(); id.beats {
				alive.Stop() // the replies of the first stream are enough
			}
			reply.Hello = t.hello(id.from)
			if err := stream.Send(reply); err != nil {
				return err
			}
			reply.Hello = nil
		case <-alive.C:
			alive.Reset(untilPing())
			if err := stream.Send(reply); err != nil {
				return err
			}
		}
	}
}

// receive delivers what arrives until the stream ends.
func (t *Transport) receive(stream paxospb.Peer_MessagesServer, r *receiver, welcome chan<- streamID) error {
	var f frame
	if err := stream.RecvMsg(&f); err != nil {
		return err
	}
	if err := t.checkHello(f.hello); err != nil {
		t.cfg.Logger.Warn("refused a connection from another sidecar", "err", err)
		return status.Error(codes.FailedPrecondition, err.Error())
	}
	is, err := t.vouch(stream.Context(), paxosgroup.ReplicaID(f.hello.GetSender()))
	if err == nil {
		err = t.admit(f.hello)
	}
	if err != nil {
		t.cfg.Logger.Warn("refused a connection from another sidecar", "err", err)
		return err
	}
	if err := t.meet(f.hello); err != nil {
		t.cfg.Logger.Warn("refused a connection from another sidecar", "err", err)
		if errors.Is(err, ErrSuperseded) {
			return status.Error(codes.DataLoss, err.Error())
		}
		return status.Error(codes.FailedPrecondition, err.Error())
	}
	from := paxosgroup.ReplicaID(f.hello.GetSender())
	id := streamID{from, f.hello.GetBulk(), f.hello.GetBeats()}
	t.adopt(id, r)
	defer t.disown(id, r)
	welcome <- id
	flushed, disks := uint64(0), []Disk(nil)
	for {
		if err := stream.RecvMsg(&f); err != nil {
			return err
		}
		if err := is(from); err != nil {
			return err
		}
		for i := range f.messages {
			if m := &f.messages[i].Message; m.From != from || m.To != t.cfg.Self {
				return status.Errorf(codes.InvalidArgument, "a message from replica %d to replica %d came on the stream from %d to %d",
					m.From, m.To, from, t.cfg.Self)
			}
		}
		if t.cfg.Heard != nil && (f.flushed > flushed || !slices.Equal(f.disks, disks)) {
			flushed, disks = max(flushed, f.flushed), append(disks[:0], f.disks...)
			t.cfg.Heard(from, flushed, disks)
		}
		if len(f.messages) > 0 {
			t.cfg.Deliver(from, f.messages)
		}
	}
}

// vouch returns the check that a replica is at the other end of a stream, made once.
func (t *Transport) vouch(stream context.Context, id paxosgroup.ReplicaID) (is func(paxosgroup.ReplicaID) error, err error) {
	if t.cfg.Vouch == nil {
		return func(paxosgroup.ReplicaID) error { return nil }, nil
	}
	if is, err = t.cfg.Vouch(stream); err == nil {
		err = is(id)
	}
	return is, err
}

func (t *Transport) checkHello(h *paxospb.Hello) error {
	self := t.cfg.Self
	switch {
	case h == nil:
		return fmt.Errorf("the stream did not begin with a hello: the caller is not a sidecar of a compatible version")
	case h.GetClusterId() != t.cfg.ClusterID:
		return fmt.Errorf("replica %d of cluster %q called, but this is replica %d of cluster %q: correct this replica's address in the caller's configuration",
			h.GetSender(), h.GetClusterId(), self, t.cfg.ClusterID)
	case h.GetVersion() != ProtocolVersion:
		return fmt.Errorf("replica %d speaks protocol version %d and this replica %d version %d: install the same release on both",
			h.GetSender(), h.GetVersion(), self, ProtocolVersion)
	case h.GetReceiver() != uint32(self):
		return fmt.Errorf("replica %d called replica %d, but this is replica %d (cluster %q): correct that replica's address in the caller's configuration",
			h.GetSender(), h.GetReceiver(), self, t.cfg.ClusterID)
	case h.GetSender() == 0 || h.GetSender() == uint32(self):
		return fmt.Errorf("the caller has the same id, replica %d, as this replica %d (cluster %q): every region needs its own replica id",
			h.GetSender(), self, t.cfg.ClusterID)
	}
	return nil
}

// adopt makes r the stream of a peer. An older one, which the peer has given up,
// ends, so that messages come from one at a time.
func (t *Transport) adopt(id streamID, r *receiver) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if old := t.receivers[id]; old != nil {
		old.end(status.Error(codes.Aborted, "the peer opened another stream"))
	}
	t.receivers[id] = r
}

func (t *Transport) disown(id streamID, r *receiver) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.receivers[id] == r {
		delete(t.receivers, id)
	}
}
