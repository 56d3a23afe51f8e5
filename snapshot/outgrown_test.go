package snapshot

import (
	"context"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/deploy/sandbox/postgres"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/snapshot/snapshotpb"
)

// logKeeper is a Source that keeps a log for its images.
type logKeeper struct {
	exporter
	outgrown chan struct{}
	freed    atomic.Bool
}

func (k *logKeeper) Open(ctx context.Context) (*Exported, error) {
	e, err := k.exporter.Open(ctx)
	if err == nil {
		e.Outgrown, e.FreeLog = k.outgrown, func() { k.freed.Store(true) }
	}
	return e, err
}

// handed is a stream to a receiver in this process.
type handed[T any] struct {
	grpc.ServerStream
	t    *testing.T
	take func(*T)
}

func (h handed[T]) Context() context.Context { return h.t.Context() }

func (h handed[T]) Send(m *T) error {
	h.take(m)
	return nil
}

// Only a backup frees the log, with its first part. An image whose log is given up is void, so that it is begun again.
func TestImageAndTheLogBehindIt(t *testing.T) {
	source := &logKeeper{connString: postgrestest.Start(t, nil).DSN("postgres"), outgrown: make(chan struct{})}
	bin, err := postgres.BinDir()
	if err != nil {
		t.Fatal(err)
	}
	s, err := NewServer(ServerConfig{ClusterID: "c1", Source: source, BinDir: bin})
	if err != nil {
		t.Fatal(err)
	}
	err = s.Open(&snapshotpb.OpenRequest{ClusterId: "c1", Protocol: protocol}, handed[snapshotpb.Manifest]{t: t, take: func(m *snapshotpb.Manifest) {
		defer close(source.outgrown)
		request, parts := &snapshotpb.FetchRequest{Image: m.Image}, handed[snapshotpb.Chunk]{t: t, take: func(*snapshotpb.Chunk) {}}
		if err := s.Fetch(request, parts); err != nil || source.freed.Load() {
			t.Errorf("a region fetches a part: %v; the log is freed: %v", err, source.freed.Load())
		}
		if err := s.ForBackups().Fetch(request, parts); err != nil || !source.freed.Load() {
			t.Errorf("a backup fetches a part: %v; the log is freed: %v", err, source.freed.Load())
		}
	}})
	if status.Code(err) != codes.Aborted || source.released.Load() != 1 {
		t.Errorf("the image ends with %v, and was released %d times", err, source.released.Load())
	}
}
