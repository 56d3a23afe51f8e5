package pgserver

import (
	"context"

	"github.com/jackc/pgx/v5"

	"quorate/sidecar/postgres/pgserver/purpose"
)

// ConnectToServer opens a connection to the maintenance database, for what belongs to the whole server. It
// lasts while the replicated database is closed or replaced.
func (db *Server) ConnectToServer(ctx context.Context, p purpose.Purpose) (*pgx.Conn, error) {
	return db.connectTo(ctx, maintenanceDatabase, p)
}
