package region

import (
	"context"
	"log/slog"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/catalog"
	"quorate/replication/pgsession"
	"quorate/sidecar/postgres/activity"
	"quorate/sidecar/shard"
	"quorate/sidecar/shard/database"
)

// unreportedEvery is how often the leader looks for schema changes that fire no event trigger, while clients write.
const unreportedEvery = 300 * time.Millisecond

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

// sendUnreported sends what it finds in a database whenever this region leads there, until ctx ends. A failure is logged
// once, and the next sweep tries again.
func (c *connection) sendUnreported(ctx context.Context, d *database.Database) error {
	var u unreportedSender
	var led []shard.Tenure
	writesDue, catalogsDue := d.Gauge.DueWithin(activity.ScanSkippedMax), c.server.Catalogs.DueWithin(activity.ScanSkippedMax)
	for {
		pause, cancel := d.Gauge.Pause(ctx, unreportedEvery)
		<-pause.Done()
		cancel()
		c.mu.Lock()
		tenures, arrivals, waiting := c.shards.DirectoryOf(d.ID).Tenures(), c.ledger.Arrivals, len(c.ledger.Pending) > 0
		c.mu.Unlock()
		if ctx.Err() != nil {
			return nil
		}
		// All that is unreported changes a catalog. What a former leader has left is found when a term begins.
		begins := !slices.Equal(tenures, led)
		u.owed, led = u.owed || begins, tenures
		if len(tenures) == 0 || !begins && !(writesDue() && (catalogsDue() || u.owed)) {
			continue
		}
		err := d.Periodic(ctx, func(conn *pgx.Conn) error {
			u.send(ctx, conn, d.Log, arrivals, waiting)
			return nil
		})
		if err != nil && !pgsession.Lost(err) {
			return endOf(ctx, err)
		}
	}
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
