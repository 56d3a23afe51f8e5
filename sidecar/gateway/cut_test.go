package gateway

import (
	"sync"
	"testing"
	"time"

	"quorate/sidecar/gateway/refusal"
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
		resume := make(chan struct{})
		reader := &slowly{on: make(chan struct{}), resume: resume}
		ended := make(chan error, 1)
		go func() {
			_, err := conn.PgConn().CopyTo(t.Context(), reader, "COPY (SELECT repeat('x', 1500) FROM generate_series(1, 1000000)) TO STDOUT")
			ended <- err
		}()
		<-reader.on
		time.Sleep(500 * time.Millisecond) // until all buffers on the way are full
		all.elect("r2")
		time.Sleep(farewellWithin + 500*time.Millisecond)
		close(resume)
		if err := <-ended; code(err) != refusal.CodeAdminShutdown {
			t.Errorf("from %s: %v", from, err)
		}
	}
	all.elect("r1")
}
