package verify

import (
	"context"
	"errors"
	"sync"
	"time"
)

// yieldEvery is how often a Reader looks for sessions that wait for it. Most of its transactions are shorter.
const yieldEvery = 50 * time.Millisecond

var errYielded = errors.New("another session has waited for a lock of the comparison, which has given way")

// yield cancels the Reader's statement whenever a session waits for it, until stop is called. Even a SELECT holds
// up ALTER TABLE and TRUNCATE, in replay too, and all writers queue behind these. A statement that cannot be
// watched is cancelled as well.
func (r *Reader) yield(ctx context.Context) (stop func() (yielded bool)) {
	server, done := r.conn.PgConn(), make(chan struct{})
	var yielded bool
	var watching sync.WaitGroup
	due := func() bool {
		select {
		case <-done:
		case <-ctx.Done():
		case <-time.After(yieldEvery):
			return true
		}
		return false
	}
	watching.Go(func() {
		if !due() {
			return
		}
		conn, err := r.connect(ctx)
		if err == nil {
			defer closeSoon(conn)
		}
		for again := true; again; again = due() {
			var waited bool
			if err == nil {
				err = conn.QueryRow(ctx, `SELECT EXISTS (SELECT FROM pg_stat_get_activity(NULL) a
					WHERE CASE WHEN a.wait_event_type = 'Lock' THEN $1::int = ANY (pg_blocking_pids(a.pid)) END)`, server.PID()).Scan(&waited)
			}
			if waited || err != nil {
				yielded = yielded || waited
				_ = server.CancelRequest(ctx) // it is repeated, because it has no effect between two statements
			}
		}
	})
	return func() bool {
		close(done)
		watching.Wait()
		return yielded
	}
}
