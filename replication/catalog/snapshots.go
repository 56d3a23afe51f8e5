package catalog

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"
)

// SendSnapshot writes the server's snapshot of transaction ids to the log, from which followers make those of their clients.
// It does nothing where the database takes no writes, beside a shard, or below the newest log level.
func SendSnapshot(ctx context.Context, conn *pgx.Conn) error {
	if _, err := conn.Exec(ctx, "SELECT quorate.send_snapshot()"); err != nil {
		return fmt.Errorf("send the snapshot: %w", err)
	}
	return nil
}
