package snapshot

import (
	"context"

	"github.com/jackc/pgx/v5"

	"quorate/replication/typinput"
)

// partLeniently loads a part that has values whose text PostgreSQL does not accept. It needs an open
// transaction.
func (l *loader) partLeniently(ctx context.Context, conn *pgx.Conn, index int) (rows uint64, err error) {
	const narrowPath = "SET search_path = pg_catalog" // a part may be loaded with the application's
	if _, err := conn.Exec(ctx, narrowPath); err != nil {
		return 0, err
	}
	if err := typinput.Enable(ctx, conn, nil); err != nil {
		return 0, err
	}
	if rows, err = l.part(ctx, conn, index); err != nil {
		return 0, err
	}
	if _, err := conn.Exec(ctx, narrowPath); err != nil {
		return 0, err
	}
	return rows, typinput.Disable(ctx, conn)
}
