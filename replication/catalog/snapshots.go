package catalog

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"
)

// SendSnapshot writes the server's snapshot of transaction ids to the log, from which followers make those of their clients.
// It does nothing where the database takes no writes, or beside a shard.
func SendSnapshot(ctx context.Context, conn *pgx.Conn) error {
	if _, err := conn.Exec(ctx, "SELECT quorate.send_snapshot()"); err != nil {
		return fmt.Errorf("send the snapshot: %w", err)
	}
	return nil
}

// A former leader answers with its own last snapshot until it has one of its successor. So in a database that keeps snapshots,
// a leader sends one when its fence has opened, and one before it hands over.

const wantSnapshotAgain = "SELECT quorate.want_snapshot() FROM quorate.leader_snapshot"

// SendLastSnapshot is SendSnapshot, unless no client of the database has ever asked for a snapshot.
func SendLastSnapshot(ctx context.Context, conn *pgx.Conn) error {
	if _, err := conn.Exec(ctx, "SELECT quorate.send_snapshot() WHERE EXISTS (SELECT FROM quorate.leader_snapshot)"); err != nil {
		return fmt.Errorf("send the last snapshot: %w", err)
	}
	return nil
}
