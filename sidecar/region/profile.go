package region

import (
	"context"

	"github.com/jackc/pgx/v5"

	"quorate/replication/preflight"
)

// Examiner reads what decides whether a server may lead and give copies. See package profile.
type Examiner interface {
	// Examine is called whenever the region has connected to its database, before it takes any role.
	Examine(ctx context.Context, conn *pgx.Conn) error
	// ObstacleElsewhere is database.Config.ObstacleElsewhere.
	ObstacleElsewhere(context.Context, preflight.Newcomer) (region string, _ *preflight.Obstacle)
}

func (r *Region) obstacleElsewhere(ctx context.Context, n preflight.Newcomer) (region string, _ *preflight.Obstacle) {
	if r.examiner == nil {
		return "", nil
	}
	return r.examiner.ObstacleElsewhere(ctx, n)
}

// Connected reports whether the region works with its database now.
func (r *Region) Connected() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.conn != nil
}

func (c *connection) examine(ctx context.Context) error {
	if c.region.examiner == nil {
		return nil
	}
	return c.region.examiner.Examine(ctx, c.ctl)
}
