package peer

import (
	"context"

	"google.golang.org/grpc"

	"quorate/paxosgroup"
	"quorate/paxosgroup/paxospb"
)

// A megabyte of entries takes four seconds at 2 Mbit/s, and a lease lasts 1.5 s. A beat that waited behind these
// entries would cost the leader its lease, although the link works. So it takes another stream, whose turn
// comes after each 16 KiB of the first.
//
// That stream shares the connection on purpose. If entries stop arriving, for example because large packets vanish, beats
// stop too, and the followers elect another leader. On links below 2 Mbit/s this lane is too slow: see bypass.go.

// isBeat reports whether m is a beat, or the answer to one.
func isBeat(m *paxosgroup.Message) bool {
	return m.Kind == paxosgroup.MsgBeat || m.Kind == paxosgroup.MsgBeatAck
}

// passingLane takes the beats that must not wait.
type passingLane struct {
	track *tracker // of the stream that it passes
	beats chan GroupMessage
}

// passingMax bounds the beats in a lane. More are dropped, because a later beat says all that an earlier one did.
const passingMax = 16

// overtake takes a beat, or the answer to one, if other frames wait for the connection.
func (s *sender) overtake(m GroupMessage) bool {
	lane := s.passing.Load()
	if lane == nil || lane.track.unwritten.Load() == 0 {
		return false
	}
	select {
	case lane.beats <- m:
	default:
	}
	return true
}

// passBeats keeps the lane of a connection until ctx ends or its stream breaks. The connection's first stream has
// checked who is at the other end.
func (s *sender) passBeats(ctx context.Context, conn *grpc.ClientConn, track *tracker) error {
	stream, err := paxospb.NewPeerClient(conn).Messages(ctx)
	if err != nil {
		return err
	}
	f := &frame{hello: s.transport.hello(s.id)}
	f.hello.Beats = true
	lane := &passingLane{track: track, beats: make(chan GroupMessage, passingMax)}
	s.passing.Store(lane)
	defer s.passing.Store(nil)
	for stream.SendMsg(f) == nil {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case m := <-lane.beats:
			f.reset()
			f.messages = append(f.messages, m)
			f.flushed, f.disks = s.transport.flushed(f.disks)
		}
	}
	return endOf(stream) // an error in sending is io.EOF, and receiving returns the cause
}

// endOf discards the replies on a stream, and returns why it has ended.
func endOf(stream paxospb.Peer_MessagesClient) error {
	for {
		if _, err := stream.Recv(); err != nil {
			return err
		}
	}
}
