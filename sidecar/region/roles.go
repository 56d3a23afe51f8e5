package region

import (
	"context"
	"time"

	"quorate/sidecar/region/pgroles"
)

// This file joins package pgroles to the region.

// newVetter needs the connection's databases.
func (c *connection) newVetter() *pgroles.Vetter {
	return pgroles.NewVetter(c.region.carried, pgroles.VetterConfig{
		Region: c.region, Health: c.region.health, Server: c.server, Reopener: c.reopener, Committed: &c.committed,
		Databases: c.databases, WAL: &c.wal, Probed: c.probed, Redelivered: c.redelivered,
	})
}

// newRolesFollower needs the connection's plain sessions.
func (c *connection) newRolesFollower() *pgroles.Follower {
	r := c.region
	return pgroles.NewFollower(r.carried, pgroles.FollowerConfig{
		Incarnation: r.database.incarnation, Server: c.server, Reopener: c.reopener, Session: &c.globals,
		Images: r.seeder(c.server, c.member), Stoppages: r.stoppages,
	})
}

// DrainGlobals implements shard.Connection.
func (c *connection) DrainGlobals(on bool) { c.region.carried.Drain(on) }

// SealGlobals implements shard.Connection.
func (c *connection) SealGlobals(ctx context.Context, until time.Time) error {
	return c.region.carried.Seal(ctx, until)
}

// RolesNotApplied describes the leader's roles and settings that this region could not apply; empty if there are none.
func (r *Region) RolesNotApplied() string { return r.carried.NotApplied() }
