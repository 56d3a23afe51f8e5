package gateway

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/sidecar/gateway/refusal"
	"quorate/test/eventually"
)

// slowly reads nothing until resume is closed.
type slowly struct {
	begun  sync.Once
	on     chan struct{} // closed when the first bytes have come
	resume <-chan struct{}
}

func (s *slowly) Write(b []byte) (int, error) {
	s.begun.Do(func() { close(s.on) })
	<-s.resume
	return len(b), nil
}

// A client that reads a long result when another region comes to lead is told so, however
// slowly it reads.
func testCutOff(t *testing.T, all *regions) {
	for _, from := range all.names {
		all.elect("r1")
		conn := connect(t, all.dsn(from, "client:secret", ""))
		var pid int
		if err := conn.QueryRow(t.Context(), "SELECT pg_backend_pid()").Scan(&pid); err != nil {
			t.Fatal(err)
		}
		resume := make(chan struct{})
		reader := &slowly{on: make(chan struct{}), resume: resume}
		ended := make(chan error, 1)
		go func() {
			_, err := conn.PgConn().CopyTo(t.Context(), reader, "COPY (SELECT repeat('x', 1500) FROM generate_series(1, 1000000)) TO STDOUT")
			ended <- err
		}()
		<-reader.on
		admin, sent := postgrestest.Connect(t, all.servers["r1"], "app"), int64(-1)
		eventually.NoError(t, time.Minute, "all buffers on the way are full", func(ctx context.Context) error {
			before := sent
			err := admin.QueryRow(ctx, "SELECT bytes_processed FROM pg_stat_progress_copy JOIN pg_stat_activity USING (pid) WHERE pid = $1 AND wait_event = 'ClientWrite'", pid).Scan(&sent)
			if err == nil && sent != before {
				err = errors.New("the server still sends")
			}
			return err
		})
		all.elect("r2")
		time.Sleep(farewellWithin + 500*time.Millisecond)
		close(resume)
		if err := <-ended; code(err) != refusal.CodeAdminShutdown {
			t.Errorf("from %s: %v", from, err)
		}
	}
	all.elect("r1")
}
