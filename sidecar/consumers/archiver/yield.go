package archiver

import (
	"context"
	"time"

	"google.golang.org/grpc"

	"quorate/snapshot/snapshotpb"
)

const (
	// With busy CPUs an image rests restFactor times as long as it has worked. That also bounds how
	// much longer it holds its snapshot.
	restFactor = 3
	// restMax keeps the wait for a slow store or a lock from counting as work.
	restMax = 100 * time.Millisecond
)

// yielding is a source of images that rests after each chunk while the CPUs are busy. PostgreSQL
// then waits too, because its socket is full.
type yielding struct {
	snapshotpb.SnapshotServer
	busy func() float64 // from 0 to 1
}

func (y yielding) Fetch(req *snapshotpb.FetchRequest, stream grpc.ServerStreamingServer[snapshotpb.Chunk]) error {
	return y.SnapshotServer.Fetch(req, &restingStream{ServerStreamingServer: stream, busy: y.busy, rested: time.Now()})
}

type restingStream struct {
	grpc.ServerStreamingServer[snapshotpb.Chunk]
	busy   func() float64
	rested time.Time
}

func (s *restingStream) Send(chunk *snapshotpb.Chunk) error {
	if err := s.ServerStreamingServer.Send(chunk); err != nil {
		return err
	}
	select {
	case <-time.After(time.Duration(s.busy() * float64(min(restFactor*time.Since(s.rested), restMax)))):
	case <-s.Context().Done():
		return context.Cause(s.Context())
	}
	s.rested = time.Now()
	return nil
}
