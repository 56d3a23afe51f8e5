package pgserver

import (
	"context"

	"github.com/jackc/pgx/v5"
)

// Inspect runs f, which only reads and does not take long, on a superuser's standing connection to the
// maintenance database. So a periodic look at the server needs no connection of its own.
func (db *Server) Inspect(ctx context.Context, f func(*pgx.Conn) error) error {
	return db.withMaintenance(ctx, f)
}
