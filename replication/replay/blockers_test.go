package replay

import (
	"context"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/test/eventually"
)

// A reader that is slow to exit gets one signal, however often replay finds it.
func TestOneSignalAReader(t *testing.T) {
	p := newPair(t)
	p.both("CREATE TABLE t (id int PRIMARY KEY)")
	p.do("TRUNCATE t")
	reader := postgrestest.Connect(t, p.server, p.destDB)
	postgrestest.Exec(t, reader, "COPY (SELECT WHERE false) TO PROGRAM 'mkfifo reader_fifo'", "BEGIN", "TABLE t")
	// PostgreSQL opens a file without a look at its signals.
	done := make(chan error, 2)
	go func() {
		_, _ = reader.Exec(context.Background(), "SELECT pg_read_binary_file('reader_fifo')")
		done <- nil
	}()
	pid := reader.PgConn().PID()
	eventually.True(t, time.Minute, "the reader to sleep in its statement", func() bool {
		if !one[bool](t, p.target, "SELECT query LIKE '%pg_read_binary_file%' AND wait_event IS NULL FROM pg_stat_activity WHERE pid = $1", pid) {
			return false
		}
		stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
		return strings.Contains(string(stat), ") S ")
	})
	before := postgrestest.Wakeups(t, pid)
	s, batch := p.connect(), p.transactions()
	s.SetPromoting(true)
	go func() { done <- s.Apply(t.Context(), batch) }()
	eventually.True(t, time.Minute, "the first signal, and a second attempt", func() bool { return s.Stats().Terminated > 0 && s.Stats().Retries > 0 })
	if n := postgrestest.Wakeups(t, pid) - before; n != 1 || s.Stats().Terminated != 1 {
		t.Errorf("the reader was woken %d times, and %d sessions were terminated; want 1", n, s.Stats().Terminated)
	}
	postgrestest.Exec(t, p.target, "COPY (SELECT WHERE false) TO PROGRAM 'timeout 60 tee reader_fifo && rm reader_fifo'")
	for range 2 {
		if err := <-done; err != nil {
			t.Error(err)
		}
	}
}
