package region

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/ahead"
	"quorate/replication/pgsession"
	"quorate/sidecar/admin"
	"quorate/sidecar/pgserver"
	"quorate/sidecar/pgserver/purpose"
	"quorate/tick"
)

const (
	// announceEvery is the interval at which the leader looks at its index builds.
	announceEvery = 500 * time.Millisecond
	// announceAfter is the age from which on followers build an index beside the leader. A shorter
	// build holds up replay no longer than that.
	announceAfter = time.Second
)

func (c *connection) newBuilder(ctx context.Context) (*ahead.Builder, error) {
	return ahead.NewBuilder(ctx, ahead.Config{
		Connect:    func(ctx context.Context) (*pgx.Conn, error) { return c.server.Connect(ctx, purpose.IndexBuild) },
		ReplayName: c.server.SessionName(purpose.Replay), Logger: c.log,
	})
}

// tidyBuilds drops the indexes of builds that were given up, and ends all builds with the connection.
func (c *connection) tidyBuilds(ctx context.Context) error {
	c.builder.Run(ctx)
	return nil
}

// announceBuilds has the other regions build an index while this one does, whenever it leads. A failure
// costs only time, so it never ends the connection.
func (c *connection) announceBuilds(ctx context.Context) error {
	return c.announceBuildsIn(ctx, c.server, c.server.Gauge.Due())
}

func (c *connection) announceBuildsIn(ctx context.Context, in *pgserver.Server, due func() bool) error {
	announcer := ahead.Announcer{
		Connect: func(ctx context.Context) (*pgx.Conn, error) { return in.Connect(ctx, purpose.IndexAnnouncements) },
		Every:   announceEvery, Older: announceAfter, Awaited: c.main.AwaitsBuild,
		Due:   due,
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
			c.log.Warn("cannot announce index builds, retrying", "err", logged)
		}
	}
}

// indexBuilds returns the builds ahead in this region. The caller holds mu.
func (r *Region) indexBuilds() (list []admin.IndexBuild) {
	if r.conn == nil {
		return nil
	}
	statuses := r.conn.builder.Statuses()
	for _, d := range r.further().All() {
		statuses = append(statuses, d.Builder.Statuses()...)
	}
	for _, s := range statuses {
		list = append(list, admin.IndexBuild{Token: s.Token, Index: s.Index, State: string(s.State), Phase: s.Phase, Percent: s.Percent})
	}
	return list
}
