package archiver

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"

	"quorate/snapshot/snapshotpb"
)

// tenChunks is a source that works for so long on each.
type tenChunks struct {
	snapshotpb.SnapshotServer
	work time.Duration
}

func (s tenChunks) Fetch(_ *snapshotpb.FetchRequest, stream grpc.ServerStreamingServer[snapshotpb.Chunk]) (err error) {
	for i := 0; i < 10 && err == nil; i++ {
		time.Sleep(s.work)
		err = stream.Send(&snapshotpb.Chunk{})
	}
	return err
}

type discarding struct{ grpc.ServerStream }

func (discarding) Context() context.Context     { return context.Background() }
func (discarding) Send(*snapshotpb.Chunk) error { return nil }

func TestImageRestsWhileCPUsAreBusy(t *testing.T) {
	for _, tc := range []struct {
		work time.Duration
		busy float64
		want time.Duration
	}{
		{10 * time.Millisecond, 0, 100 * time.Millisecond},
		{10 * time.Millisecond, 0.5, 250 * time.Millisecond},
		{10 * time.Millisecond, 1, 400 * time.Millisecond},
		{time.Second, 1, 11 * time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			begun := time.Now()
			err := yielding{tenChunks{work: tc.work}, func() float64 { return tc.busy }}.Fetch(nil, discarding{})
			if took := time.Since(begun); err != nil || took != tc.want {
				t.Errorf("%+v: %v, %v", tc, took, err)
			}
		})
	}
}
