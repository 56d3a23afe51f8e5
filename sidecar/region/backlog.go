package region

import (
	"fmt"
	"time"

	"quorate/replication/entry"
	"quorate/sidecar/status/health"
)

// The server sends commits in the order of its WAL. So after a statement that no brake has slowed, such as CREATE TABLE AS,
// every commit waits until that statement's WAL is decoded. To end its session would not shorten this, so HEALTH only names it.

const (
	backlogBytesMin = 16 << 20
	backlogReported = 5 * time.Second
)

// backlog follows how long commits have waited behind WAL that is not captured yet.
type backlog struct{ since time.Time }

// observe takes one look at the server, and returns what HEALTH is to show.
func (b *backlog) observe(now time.Time, commitWaits bool, flushed, captured entry.LSN) (_ health.Problem, shown bool) {
	switch {
	case !commitWaits || captured == 0 || flushed < captured+backlogBytesMin:
		b.since = time.Time{}
	case b.since.IsZero():
		b.since = now
	case now.Sub(b.since) >= backlogReported:
		text := fmt.Sprintf("commits have waited %v for PostgreSQL to decode and send up to %d MiB of WAL, as after a bulk statement",
			now.Sub(b.since).Round(time.Second), uint64(flushed-captured)>>20)
		return health.Of(text, "psql -d postgres -c 'SELECT application_name, pg_current_wal_lsn() - sent_lsn AS bytes_left FROM pg_stat_replication'"), true
	}
	return health.Problem{}, false
}
