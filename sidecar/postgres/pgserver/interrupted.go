package pgserver

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"quorate/replication/entry"
	"quorate/replication/pgsession"
)

// PositionAfter returns a position of the WAL above all commits of some sessions, which have their pgsession.Name.
// It returns 0 while one of the sessions still runs. It commits a message, so that the stream reaches that position.
func (db *Server) PositionAfter(ctx context.Context, sessions []string) (end entry.LSN, err error) {
	ctx, cancel := context.WithTimeout(ctx, CheckWithin)
	defer cancel()
	err = db.withMaintenance(ctx, func(conn *pgx.Conn) error {
		return conn.QueryRow(ctx, `SELECT CASE WHEN EXISTS (SELECT FROM pg_stat_get_activity(NULL) t WHERE `+pgsession.Name+` = ANY ($1::text[]))
			THEN '0/0' ELSE pg_logical_emit_message(true, $2, 'nudge')::text END`, sessions, entry.LocalPrefix).Scan(&end)
	})
	if err != nil {
		return 0, fmt.Errorf("find the last commit of terminated sessions: %w", err)
	}
	return end, nil
}
