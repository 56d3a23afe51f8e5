package region

import (
	"context"
	"log/slog"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/catalog"
	"quorate/replication/pgsession"
)

// sweepsApart is the least time between two searches of all relations and indexes.
const sweepsApart = 2 * time.Second

// unreportedSender decides when the leader looks for schema changes that fire no event trigger:
// at the newest relations after commits, and at everything a little later.
type unreportedSender struct {
	arrivals uint64 // of the ledger, at the last call
	busy     bool   // commits had arrived or were waiting then
	owed     bool   // a sweep is due, as soon as sweepsApart allows
	swept    time.Time
	failed   bool
}

// plan says whether to look now, and whether at everything. A commit arrives before other sessions
// see it, so only a look that follows a quiet interval is the last.
func (u *unreportedSender) plan(now time.Time, arrivals uint64, waiting bool) (look, sweep bool) {
	busy := waiting || arrivals != u.arrivals
	recent := busy || u.busy
	u.arrivals, u.busy, u.owed = arrivals, busy, u.owed || recent
	if u.owed && now.Sub(u.swept) >= sweepsApart {
		u.swept, u.owed = now, false
		return true, true
	}
	return recent && !u.failed, false
}

// sendUnreported sends what it finds. A failure is logged once, and the next sweep tries again.
func (c *connection) sendUnreported(ctx context.Context, u *unreportedSender) {
	c.mu.Lock()
	arrivals, waiting := c.ledger.Arrivals, len(c.ledger.Pending) > 0
	c.mu.Unlock()
	u.send(ctx, c.globals, c.log, arrivals, waiting)
}

func (u *unreportedSender) send(ctx context.Context, conn *pgx.Conn, log *slog.Logger, arrivals uint64, waiting bool) {
	look, sweep := u.plan(time.Now(), arrivals, waiting)
	if !look {
		return
	}
	complete, err := catalog.SendUnreported(ctx, conn, sweep, 0)
	if err != nil && !u.failed && ctx.Err() == nil {
		log.Warn("cannot send what EXPLAIN ANALYZE or CLUSTER has changed, retrying", "err", pgsession.RedactError(err))
	}
	u.failed, u.owed = err != nil, u.owed || !complete
}
