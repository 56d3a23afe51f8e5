package region

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/ahead"
	"quorate/replication/pgsession"
	"quorate/sidecar/postgres/activity"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/sidecar/shard/database"
	"quorate/sidecar/status/admin"
	"quorate/tick"
)

const (
	// announceEvery is the interval at which the leader looks at its index builds.
	announceEvery = 500 * time.Millisecond
	// announceAfter is the age from which on followers build an index beside the leader. A shorter
	// build holds up replay no longer than that.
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
