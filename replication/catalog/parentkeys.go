package catalog

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"
)

// AwaitRound waits for up to a second until a session misses the parent of a foreign key, and returns the round that it waits for;
// 0: none does. The caller catches up with main, and then calls EndRound. See parent_keys.sql.
func AwaitRound(ctx context.Context, conn *pgx.Conn) (round int64, err error) {
	if err := conn.QueryRow(ctx, "SELECT coalesce(quorate.begin_round(), 0)").Scan(&round); err != nil {
		return 0, fmt.Errorf("wait for sessions that miss the parent of a foreign key: %w", err)
	}
	return round, nil
}

// EndRound lets the sessions go on that have waited for a round.
func EndRound(ctx context.Context, conn *pgx.Conn, round int64) error {
	if _, err := conn.Exec(ctx, "SELECT quorate.setval('quorate.main_rounds', $1)", round); err != nil {
		return fmt.Errorf("release the sessions that miss the parent of a foreign key: %w", err)
	}
	return nil
}

// OldestRunning returns the lowest id of a transaction that has not ended for other sessions.
func OldestRunning(ctx context.Context, conn *pgx.Conn) (xid uint64, err error) {
	if err := conn.QueryRow(ctx, "SELECT pg_snapshot_xmin(quorate.own_snapshot())").Scan(&xid); err != nil {
		return 0, fmt.Errorf("look for the oldest running transaction: %w", err)
	}
	return xid, nil
}

// AllVisible reports whether other sessions see some committed transactions. One that waits for its confirmation is not visible yet.
func AllVisible(ctx context.Context, conn *pgx.Conn, xids []uint64) (all bool, err error) {
	err = conn.QueryRow(ctx, "SELECT coalesce(bool_and(pg_visible_in_snapshot(x::text::xid8, s)), true) FROM quorate.own_snapshot() s, unnest($1::bigint[]) x", xids).Scan(&all)
	if err != nil {
		return false, fmt.Errorf("look whether commits are visible: %w", err)
	}
	return all, nil
}

// DoubtKeys marks the foreign keys from some schemas to main as NOT VALID, in this region alone.
func DoubtKeys(ctx context.Context, conn *pgx.Conn, schemas []string) error {
	return bookkeeping(ctx, conn, func(tx pgx.Tx) error { return ReplayDoubt(ctx, tx, schemas) })
}

// ReplayDoubt is DoubtKeys within the open transaction of replay.
func ReplayDoubt(ctx context.Context, db Executor, schemas []string) error {
	if _, err := db.Exec(ctx, "SELECT quorate.doubt_keys($1)", schemas); err != nil {
		return fmt.Errorf("mark the foreign keys to main as not valid: %w", err)
	}
	return nil
}
