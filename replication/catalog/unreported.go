package catalog

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/entry"
)

// SendUnreported writes to the log the schema changes for which PostgreSQL fires no event
// trigger, and reports whether nothing is left for later. Unless thorough, it only looks for
// what is new among relations and indexes. A positive within bounds it: then a concurrent command that
// still runs does not count as left for later. It also deletes what serializable schema changes have left of their checks.
func SendUnreported(ctx context.Context, conn *pgx.Conn, thorough bool, within time.Duration) (complete bool, err error) {
	b := &pgx.Batch{} // one round trip
	b.Queue("BEGIN ISOLATION LEVEL READ COMMITTED READ WRITE")
	b.Queue("SELECT set_config('synchronous_commit', 'local', true), set_config('statement_timeout', $1, true)", strconv.FormatInt(within.Milliseconds(), 10))
	b.Queue("SELECT quorate.send_unreported($1)", thorough).QueryRow(func(row pgx.Row) error { return row.Scan(&complete) })
	var tables []string // the results of quorate.settle_table
	b.Queue("SELECT quorate.send_unfinished($1) FROM quorate.tidy_claims()", thorough).QueryRow(func(row pgx.Row) error { return row.Scan(&tables) })
	// Otherwise this commit, which does not wait, would be taken for that of a client.
	b.Queue("SELECT pg_catalog.pg_logical_emit_message(true, $1, '') WHERE pg_catalog.pg_current_xact_id_if_assigned() IS NOT NULL", entry.UnawaitedPrefix)
	b.Queue("COMMIT")
	if err := conn.SendBatch(ctx, b).Close(); err != nil {
		_, _ = conn.Exec(ctx, "ROLLBACK") // if it fails, so does the next use of the connection
		return false, fmt.Errorf("send schema changes that PostgreSQL does not report: %w", err)
	}
	return complete && !slices.Contains(tables, "later") && (within > 0 || !slices.Contains(tables, "running")), nil
}

const unsentMax = 10

// Unsent names some of the tables that this database has although the log lacks their definition.
func Unsent(ctx context.Context, conn *pgx.Conn) (tables []string, err error) {
	var installed bool
	if err = conn.QueryRow(ctx, "SELECT to_regclass('quorate.unsent') IS NOT NULL").Scan(&installed); err == nil && installed {
		err = conn.QueryRow(ctx, "SELECT ARRAY(SELECT c.oid::regclass::text FROM quorate.unsent u JOIN pg_class c ON c.oid = u.relation ORDER BY 1 LIMIT $1)", unsentMax).Scan(&tables)
	}
	if err != nil {
		return nil, fmt.Errorf("list the tables that wait for their definition: %w", err)
	}
	return tables, nil
}
