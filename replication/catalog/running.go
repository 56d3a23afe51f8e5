package catalog

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"
)

// RunningTransactions returns the transactions that have written, or wait for other regions to commit, by the
// process that runs them. Their ids are those of quorate.transaction_id().
func RunningTransactions(ctx context.Context, conn *pgx.Conn) (map[uint32]string, error) {
	// A snapshot's xmax gives the epoch. It follows the newest completed transaction, so running ones are on both sides of it.
	rows, err := conn.Query(ctx, `SELECT a.pid, quorate.name_transaction((recent::text::bigint + age(recent::xid) - age(a.backend_xid))::text, l.log)
		FROM pg_snapshot_xmax(quorate.own_snapshot()) recent, pg_stat_activity a LEFT JOIN quorate.entered l USING (pid)
		WHERE a.datname = current_database() AND a.backend_type = 'client backend' AND a.backend_xid IS NOT NULL`)
	if err != nil {
		return nil, fmt.Errorf("list running transactions: %w", err)
	}
	running := map[uint32]string{}
	var process uint32
	var id string
	if _, err := pgx.ForEachRow(rows, []any{&process, &id}, func() error { running[process] = id; return nil }); err != nil {
		return nil, fmt.Errorf("list running transactions: %w", err)
	}
	return running, nil
}
