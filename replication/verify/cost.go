package verify

import (
	"context"
	"time"
)

// waitingCounts divides the time in which a Reader's backend waits, for the disk or for a processor. So a budget of
// processor time also bounds the reading of a disk, and a busy machine is still compared.
const waitingCounts = 10

// Cost returns what the work since the last call, or since the Reader was opened, counts for in a budget of processor
// time. elapsed is how long that work has taken, and counts in full where the server's system gives no other figure.
func (r *Reader) Cost(ctx context.Context, elapsed time.Duration) time.Duration {
	var total int64
	err := r.conn.QueryRow(ctx, "SELECT coalesce(split_part(pg_read_file('/proc/self/schedstat', 0, 100, true), ' ', 1)::int8, 0)").Scan(&total)
	switch {
	case r.conn.IsClosed() || ctx.Err() != nil:
		return elapsed / waitingCounts
	case err != nil || total == 0:
		return elapsed
	}
	used := time.Duration(total) - r.used
	r.used = time.Duration(total)
	// Half as much again stands for the sidecars, and for the session that looks for waiters.
	return max(used+used/2, elapsed/waitingCounts)
}
