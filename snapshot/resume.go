package snapshot

import (
	"context"
	"fmt"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/snapshot/snapshotpb"
)

const (
	retryPause = 250 * time.Millisecond
	// replaceableMin is for how long another source must have been at hand before a load leaves its own. When a break
	// ends, the connections return one after the other.
	replaceableMin = 5 * time.Second
	releaseWithin  = 2 * time.Second
)

// resuming is the client of an image that outlasts a break of the network. See linger.go for the source's part.
type resuming struct {
	snapshotpb.SnapshotClient
	cfg   *LoadConfig
	image uint64
	began time.Time
}

func broken(err error) bool { return status.Code(err) == codes.Unavailable }

// persist calls try until it ends with anything but a broken connection, for BreakMax at most.
func persist(ctx context.Context, try func() error) error {
	for since := time.Now(); ; {
		err := try()
		if !broken(err) || time.Since(since) > BreakMax {
			return err
		}
		select {
		case <-ctx.Done():
			return err
		case <-time.After(retryPause):
		}
	}
}

// hold keeps the image open until ctx ends, and returns why it could not. stream is that of Open.
func (r *resuming) hold(ctx context.Context, stream grpc.ServerStreamingClient[snapshotpb.Manifest]) error {
	for {
		_, err := stream.Recv()
		if !broken(err) || ctx.Err() != nil {
			return err
		}
		r.cfg.Logger.Warn("lost the connection to the source of the image, waiting for it", "err", err)
		// Another source would have to repeat what was loaded. So this one is waited for as long as that has taken.
		worth := max(replaceableMin, time.Since(r.began))
		alone := time.Now() // when no other source was at hand
		err = persist(ctx, func() (err error) {
			if stream, err = r.Hold(ctx, &snapshotpb.HoldRequest{Image: r.image}); err == nil {
				_, err = stream.Recv()
			}
			switch {
			case !broken(err):
			case r.cfg.Replaceable == nil || !r.cfg.Replaceable(ctx):
				alone = time.Now()
			case time.Since(alone) > worth:
				return fmt.Errorf("it does not answer, and another region does: %s", status.Convert(err).Message())
			}
			return err
		})
		if err != nil {
			return err
		}
		r.cfg.Logger.Info("the source of the image answers again, continuing")
	}
}

// release tells the source not to wait for this receiver. If it does not hear that, it waits for BreakMax.
func (r *resuming) release(ctx context.Context) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), releaseWithin)
	defer cancel()
	_, _ = r.Release(ctx, &snapshotpb.HoldRequest{Image: r.image})
}

// Complete implements snapshotpb.SnapshotClient.
func (r *resuming) Complete(ctx context.Context, req *snapshotpb.CompleteRequest, options ...grpc.CallOption) (reply *snapshotpb.CompleteResponse, err error) {
	err = persist(ctx, func() (err error) {
		reply, err = r.SnapshotClient.Complete(ctx, req, options...)
		return err
	})
	return reply, err
}

// chunks returns a function that receives the chunks of a part. After a break it asks for those that are missing.
func (r *resuming) chunks(ctx context.Context, image uint64, part uint32) func() (*snapshotpb.Chunk, error) {
	var stream grpc.ServerStreamingClient[snapshotpb.Chunk]
	var had prefix
	return func() (c *snapshotpb.Chunk, err error) {
		err = persist(ctx, func() (err error) {
			if stream == nil {
				stream, err = r.Fetch(ctx, &snapshotpb.FetchRequest{Image: image, Part: part, Zstd: true, HasChunks: had.chunks, HasDigest: had.digest})
			}
			if err == nil {
				c, err = stream.Recv()
			}
			if err != nil {
				stream = nil
			}
			return err
		})
		if err == nil {
			had.add(c.Checksum)
		}
		return c, err
	}
}
