package catalog

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"
)

// SetPosition records where a new database stands in the log of a shard.
func SetPosition(ctx context.Context, conn *pgx.Conn, name string, slot uint64) error {
	err := commitLocally(ctx, conn, "INSERT INTO quorate.position (name, slot) VALUES ($1, $2) ON CONFLICT ON CONSTRAINT position_pkey DO UPDATE SET slot = excluded.slot", name, int64(slot))
	if err != nil {
		return fmt.Errorf("set position %s: %w", name, err)
	}
	return nil
}
