package catalog

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"
)

// ReplayUnfinished applies the content of a message with entry.UnfinishedPrefix within the open transaction of
// conn: it gives a table the invalid indexes and the pending detachment that it has on the leader.
func ReplayUnfinished(ctx context.Context, conn *pgx.Conn, content []byte) error {
	if _, err := conn.Exec(ctx, "SELECT quorate.take_table_state($1::text::jsonb)", string(content)); err != nil {
		return fmt.Errorf("give a table what a concurrent command has left of it on the leader: %w", err)
	}
	return nil
}

// SharedInvalidIndexes returns the invalid indexes that the log has, and so all regions. conn is a superuser's.
func SharedInvalidIndexes(ctx context.Context, conn *pgx.Conn) (indexes []uint32, err error) {
	var installed bool
	if err = conn.QueryRow(ctx, "SELECT to_regclass('quorate.unfinished') IS NOT NULL").Scan(&installed); err == nil && installed {
		err = conn.QueryRow(ctx, "SELECT ARRAY(SELECT object FROM quorate.unfinished WHERE state IN ('ready', 'idle', 'dead'))").Scan(&indexes)
	}
	if err != nil {
		return nil, fmt.Errorf("list the invalid indexes that all regions have: %w", err)
	}
	return indexes, nil
}
