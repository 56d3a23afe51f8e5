package region

import (
	"context"
	"log/slog"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/ahead"
	"quorate/replication/catalog"
	"quorate/replication/pgsession"
	"quorate/replication/replay"
	"quorate/replication/statistics"
	"quorate/sidecar/checks/patrol"
	"quorate/sidecar/postgres/activity"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/sidecar/shard"
	"quorate/sidecar/shard/database"
	"quorate/sidecar/status/admin"
	"quorate/tick"
)

// SchemaChanges counts the schema changes that this region has captured or replayed since its start.
func (r *Region) SchemaChanges() uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.ledger.DDLCount + r.replayedDDL.Load()
}

// Computed returns the tables whose rows this region's replay has computed, and that wait for a comparison.
func (r *Region) Computed() *patrol.Computed { return &r.computed }

// countingDDL returns cfg so that it counts the schema changes that it applies, and notes the tables that they compute.
func (r *Region) countingDDL(cfg replay.Config) replay.Config {
	apply, guess := cfg.DDL, cfg.Guess
	cfg.DDL = func(ctx context.Context, conn *pgx.Conn, content []byte) error {
		r.replayedDDL.Add(1)
		err := apply(ctx, conn, content)
		if err == nil {
			r.computed.Note(conn, content)
		}
		return err
	}
	cfg.Guess = func(ctx context.Context, conn *pgx.Conn, content []byte) (replay.Fulfils, error) {
		fulfils, err := guess(ctx, conn, content)
		if err != nil {
			return nil, err
		}
		return func(ctx context.Context, conn *pgx.Conn, content []byte) (bool, error) {
			done, err := fulfils(ctx, conn, content)
			if done {
				r.computed.Note(conn, content)
			}
			return done, err
		}, nil
	}
	return cfg
}

// unreportedEvery is how often the leader looks for schema changes that fire no event trigger, while clients write.
const unreportedEvery = 300 * time.Millisecond

// sweepsApart is the least time between two searches of all relations and indexes.
const sweepsApart = 2 * time.Second

// unreportedSender decides when the leader looks for schema changes that fire no event trigger:
// at the newest relations after commits, and at everything a little later.
type unreportedSender struct {
	arrivals uint64 // the ledger's count of arrivals at the last call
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
		// Every unreported change alters a catalog. What a former leader has left is found when a term begins.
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

const (
	// announceEvery is the interval at which the leader looks at its index builds.
	announceEvery = 500 * time.Millisecond
	// announceAfter is the age from which on followers build an index beside the leader. A shorter build holds up
	// replay no longer than announceAfter.
	announceAfter = time.Second
)

// announceBuilds has the other regions build an index while this one does, whenever it leads. A failure
// costs only time, so it never ends the connection.
func (c *connection) announceBuilds(ctx context.Context, d *database.Database) error {
	announcer := ahead.Announcer{
		Connect: func(ctx context.Context) (*pgx.Conn, error) { return d.Server.Connect(ctx, purpose.IndexAnnouncements) },
		Lender:  d.Periodic,
		Every:   announceEvery, Older: announceAfter, Awaited: c.main.AwaitsBuild,
		Due:   d.Gauge.DueWithin(activity.RestMax),
		Leads: func() bool { return c.shards.TakesWrites(c.main.Name()) },
	}
	for logged := ""; ; {
		var err error
		if announcer.Leads() {
			err = announcer.Run(ctx)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-tick.After(announceEvery):
		}
		if err != nil && announcer.Leads() && pgsession.RedactError(err).Error() != logged {
			logged = pgsession.RedactError(err).Error()
			d.Log.Warn("cannot announce index builds, retrying", "err", logged)
		}
	}
}

// indexBuilds returns the builds ahead in this region. The caller holds mu.
func (r *Region) indexBuilds() (list []admin.IndexBuild) {
	var statuses []ahead.Status
	for _, d := range r.databases().All() {
		statuses = append(statuses, d.Builder.Statuses()...)
	}
	for _, s := range statuses {
		list = append(list, admin.IndexBuild{Token: s.Token, Index: s.Index, State: string(s.State), Phase: s.Phase, Percent: s.Percent})
	}
	return list
}

// analyzeRetry is the pause after the worker for ANALYZE has failed.
const analyzeRetry = 5 * time.Second

// repeatAnalyze has all regions analyze the tables that a client analyzes on their leader. A failure
// costs only statistics, so it never ends the connection.
func repeatAnalyze(ctx context.Context, d *database.Database) error {
	worker := statistics.Worker{Logger: d.Log, Lender: d.Periodic, Due: d.Gauge.DueWithin(activity.RestMax),
		Connect: func(ctx context.Context) (*pgx.Conn, error) { return d.Server.Connect(ctx, purpose.Analyze) }}
	for logged := ""; ; {
		err := worker.Run(ctx)
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(analyzeRetry): // by then the connection has ended, if the server is gone
		}
		if text := pgsession.RedactError(err).Error(); text != logged {
			d.Log.Warn("cannot replicate ANALYZE, retrying", "err", text)
			logged = text
		}
	}
}
