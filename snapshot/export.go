package snapshot

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"quorate/replication/pgsession"
)

// Export exports an ordinary snapshot of the database of a superuser's connection string. It is at no slot.
func Export(ctx context.Context, connString string) (*Exported, error) {
	e := &Exported{ConnString: connString}
	conn, err := (&image{exported: e}).connect(ctx, pgx.ReadOnly)
	if err != nil {
		return nil, err
	}
	e.Release = func() { pgsession.Close(conn) }
	if err := conn.QueryRow(ctx, "SELECT pg_catalog.pg_export_snapshot()").Scan(&e.SnapshotName); err != nil {
		e.Release()
		return nil, fmt.Errorf("export a snapshot: %w", err)
	}
	return e, nil
}
