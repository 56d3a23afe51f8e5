package snapshot

import (
	"context"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/snapshot/snapshotpb"
)

// A terabyte takes a day at 100 Mbit/s, and few networks go a day without a break. So the source keeps the image of a
// receiver whose connection has ended, for BreakMax. Meanwhile it holds only the snapshot, and the log that follows
// it. It holds no lock on a table, and replay does not wait for the image.

// BreakMax is the longest break of the network after which a load goes on.
const BreakMax = 3 * time.Minute

// lifetime is that of an image with all its databases.
type lifetime struct {
	receiver string // empty: the image ends with its stream
	end      context.CancelCauseFunc
	returned chan context.Context // brings the stream of each Hold
	closed   chan struct{}        // when the image no longer counts as open
	deserted bool                 // the receiver has no stream; Server.mu guards it
}

var errGivenUp = status.Error(codes.NotFound, "the source no longer keeps the image")

// keep returns when an image should end. stream is that of Open. release ends the hold on schema changes, and is
// replaced when there is a new one.
func (s *Server) keep(stream context.Context, img *image, release *func()) error {
	life := img.life
	gone, expired := stream.Done(), (<-chan time.Time)(nil)
	for {
		select {
		case <-img.ctx.Done():
			if life.receiver == "" && stream.Err() != nil {
				return nil
			}
			return context.Cause(img.ctx)
		case <-img.exported.Outgrown:
			return status.Errorf(codes.Aborted, "image %d is void: the log that follows it would have filled the source's disk", img.manifest.Image)
		case <-expired:
			s.cfg.Logger.Warn("image given up: its receiver has not returned", "image", img.manifest.Image, "peer_region", life.receiver)
			return errGivenUp
		case <-gone:
			if life.receiver == "" {
				return nil
			}
			if slices.ContainsFunc(img.all(), func(one *image) bool { return one.locked != nil }) {
				s.protectNext.Store(true)
				return nil // clients wait for its locks, and it cannot be read without them
			}
			(*release)()
			for _, one := range img.all() {
				one.disconnect()
			}
			*release, gone, expired = func() {}, nil, time.After(s.cfg.breakMax)
			s.setDeserted(life, true)
		case stream := <-life.returned:
			if gone == nil && img.protected {
				*release = s.cfg.HoldSchemaChanges()
			}
			gone, expired = stream.Done(), nil
			s.setDeserted(life, false)
		}
	}
}

func (s *Server) setDeserted(life *lifetime, deserted bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	life.deserted = deserted
}

// makeRoom ends the deserted images of a receiver that begins again. If all places are taken, it ends any deserted one.
func (s *Server) makeRoom(ctx context.Context, receiver string) {
	var ending []*lifetime
	s.mu.Lock()
	for _, img := range s.images {
		if l := img.life; l != nil && l.deserted && (l.receiver == receiver || receiver != "" && s.open >= s.cfg.ImagesMax) {
			ending = append(ending, l)
		}
	}
	s.mu.Unlock()
	for _, l := range ending {
		l.end(errGivenUp)
		select {
		case <-l.closed:
		case <-ctx.Done():
		}
	}
}

// resumable returns an open image that may outlast its stream.
func (s *Server) resumable(id uint64) (*image, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if img := s.images[id]; img != nil && img.life != nil && img.life.receiver != "" {
		return img, nil
	}
	return nil, errGivenUp
}

// hasCompleted reports whether the image of a further database is complete. A break may have lost the answer that said so.
func (s *Server) hasCompleted(id uint64) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	img := s.images[id]
	return img != nil && img.completed.Load()
}

// Hold implements the service.
func (s *Server) Hold(req *snapshotpb.HoldRequest, stream grpc.ServerStreamingServer[snapshotpb.Manifest]) error {
	img, err := s.resumable(req.Image)
	if err != nil {
		return err
	}
	select {
	case img.life.returned <- stream.Context():
	case <-img.ctx.Done():
		return statusOf(context.Cause(img.ctx))
	}
	if err := stream.Send(&snapshotpb.Manifest{Image: req.Image}); err != nil {
		return err
	}
	select {
	case <-stream.Context().Done():
		return nil
	case <-img.ctx.Done():
		return statusOf(context.Cause(img.ctx))
	}
}

// Release implements the service.
func (s *Server) Release(_ context.Context, req *snapshotpb.HoldRequest) (*snapshotpb.CompleteResponse, error) {
	if img, err := s.resumable(req.Image); err == nil {
		img.life.end(errGivenUp)
	}
	return &snapshotpb.CompleteResponse{}, nil
}

// Close ends the open images. One that waits for its receiver would outlive the gRPC server.
func (s *Server) Close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, img := range s.images {
		if img.life != nil {
			img.life.end(errGivenUp)
		}
	}
}
