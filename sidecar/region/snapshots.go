package region

import (
	"context"

	"github.com/jackc/pgx/v5"

	"quorate/replication/catalog"
	"quorate/sidecar/shard/database"
)

// shareSnapshots gets the leader's snapshots to a database that wants them, until ctx ends.
func (c *connection) shareSnapshots(ctx context.Context, d *database.Database) error {
	c.region.snapshots.Serve(ctx, d.ID, func(ctx context.Context) error {
		return d.Periodic(ctx, func(conn *pgx.Conn) error { return catalog.SendSnapshot(ctx, conn) })
	})
	return nil
}
