package catalog_test

import (
	"context"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
	"quorate/test/eventually"
)

// A session that takes its time to go gets one signal, from however many callers: a
// second one may leave it hanging for ever.
func TestOneSignalASession(t *testing.T) {
	s, own := installed(t)
	open(t, own, 1)
	writer := postgrestest.Connect(t, s, "postgres")
	postgrestest.Exec(t, writer, "CREATE TABLE t (a int)", "BEGIN", "INSERT INTO t VALUES (1)")
	postgrestest.Exec(t, own, "COPY (SELECT WHERE false) TO PROGRAM 'mkfifo fifo'")
	// PostgreSQL opens a file without a look at its signals.
	done := make(chan error, 1)
	go func() {
		_, err := writer.Exec(context.Background(), "SELECT pg_read_binary_file('fifo')")
		done <- err
	}()
	pid := writer.PgConn().PID()
	eventually.True(t, time.Minute, "the session to sleep in its statement", func() bool {
		if query[int](t, own, fmt.Sprintf("SELECT count(*) FROM pg_stat_activity WHERE pid = %d AND query LIKE '%%fifo%%' AND wait_event IS NULL", pid)) == 0 {
			return false
		}
		stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
		return strings.Contains(string(stat), ") S ")
	})
	before := postgrestest.Wakeups(t, pid)
	callers := make(chan error, 2)
	for _, conn := range []*pgx.Conn{sidecar(t, s), sidecar(t, s)} {
		go func() {
			_, err := catalog.TerminateWriters(ctx(t), conn)
			callers <- err
		}()
	}
	eventually.True(t, time.Minute, "the first signal", func() bool { return postgrestest.Wakeups(t, pid) > before })
	time.Sleep(500 * time.Millisecond) // in which a second one would come
	if n := postgrestest.Wakeups(t, pid) - before; n != 1 {
		t.Errorf("the session was woken %d times in half a second, want 1", n)
	}
	postgrestest.Exec(t, own, "COPY (SELECT WHERE false) TO PROGRAM 'timeout 5 tee fifo'")
	for range 2 {
		if err := <-callers; err != nil {
			t.Error(err)
		}
	}
	if err := <-done; err == nil {
		t.Error("the session went on")
	}
}
