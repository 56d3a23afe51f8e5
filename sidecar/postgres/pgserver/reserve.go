package pgserver

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"quorate/replication/catalog"
)

// Reserve keeps clients from writing to the empty database of a region that is about to join. If roles are
// replicated, the server acknowledges no commit in its other databases either. See catalog.Reserve.
func (db *Server) Reserve(ctx context.Context, rolesReplicated bool) error {
	standby := ""
	if rolesReplicated {
		standby = db.app
	}
	err := db.withMaintenance(ctx, func(conn *pgx.Conn) error { return catalog.Reserve(ctx, conn, db.base.Database, standby) })
	if err != nil {
		return fmt.Errorf("keep clients from writing until the region has its copy: %w", err)
	}
	return nil
}
