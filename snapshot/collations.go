package snapshot

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"
)

// refreshCollations records the present versions of the system's collations that the image uses, before any index
// is built. The empty database has inherited those of the day of initdb, and would call its new indexes stale.
func (l *loader) refreshCollations(ctx context.Context, conn *pgx.Conn) error {
	for _, c := range l.m.Collations {
		if c.Name.Schema != "pg_catalog" {
			continue
		}
		var changed bool
		err := conn.QueryRow(ctx, `SELECT coalesce((SELECT collversion <> pg_collation_actual_version(oid) FROM pg_collation
			WHERE oid = to_regcollation('pg_catalog.' || quote_ident($1))), false)`, c.Name.Name).Scan(&changed)
		if err == nil && changed {
			_, err = conn.Exec(ctx, "ALTER COLLATION "+pgx.Identifier{"pg_catalog", c.Name.Name}.Sanitize()+" REFRESH VERSION")
		}
		if err != nil {
			return fmt.Errorf("record the version of collation %q: %w", c.Name.Name, err)
		}
	}
	return nil
}
