package catalog

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/tick"
)

// installLock prevents two simultaneous installations in one database.
const installLock = 0x71756f72617465 // "quorate"

// bookkeeping runs f in a transaction that is not captured as DDL and does not wait for
// synchronous replication. Only one runs at a time in a database. The application's
// event triggers do not fire, because the fence would refuse one that writes, and that
// error would hit the sidecar.
func bookkeeping(ctx context.Context, conn *pgx.Conn, f func(pgx.Tx) error) error {
	return pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
		// Suppress the notices of IF EXISTS and the like.
		if _, err := tx.Exec(ctx, `SET LOCAL quorate.bookkeeping = on; SET LOCAL synchronous_commit = local; SET LOCAL session_replication_role = replica;
			SET LOCAL client_min_messages = warning; SET LOCAL search_path = pg_catalog, pg_temp; SET TRANSACTION READ WRITE`); err != nil {
			return err
		}
		if _, err := tx.Exec(ctx, "SELECT pg_advisory_xact_lock($1)", int64(installLock)); err != nil {
			return err
		}
		// Like quorate.silence_event_triggers, which may not exist yet.
		var silenced *string
		if err := tx.QueryRow(ctx, `SELECT jsonb_object_agg(e.oid, e.evtenabled)::text FROM pg_event_trigger e JOIN pg_proc p ON p.oid = e.evtfoid
			WHERE e.evtenabled IN ('A', 'R') AND p.pronamespace IS DISTINCT FROM to_regnamespace('quorate_fence')
			  AND p.oid IS DISTINCT FROM to_regprocedure('pg_catalog.quorate_number_types()')`).Scan(&silenced); err != nil {
			return fmt.Errorf("list the event triggers: %w", err)
		}
		if silenced != nil {
			if _, err := tx.Exec(ctx, "UPDATE pg_event_trigger SET evtenabled = 'D' WHERE $1::jsonb ? oid::text", *silenced); err != nil {
				return fmt.Errorf("disable the application's event triggers: %w", err)
			}
		}
		if err := f(tx); err != nil || silenced == nil {
			return err
		}
		if _, err := tx.Exec(ctx, `UPDATE pg_event_trigger SET evtenabled = ($1::jsonb->>oid::text)::"char" WHERE $1::jsonb ? oid::text`, *silenced); err != nil {
			return fmt.Errorf("enable the application's event triggers again: %w", err)
		}
		return nil
	})
}

// bookkeepingIfNeeded is bookkeeping for an f that reads first, and writes only what it finds
// missing. f runs in a read-only transaction, and again as bookkeeping only if the server refuses a
// write there. So if nothing is missing, no transaction id is assigned, no event trigger is disabled,
// and no lock is taken but those of f's reads.
//
// The server refuses an UPDATE also if it matches no row, and a DROP … IF EXISTS also if there is
// nothing to drop. See execIf.
func bookkeepingIfNeeded(ctx context.Context, conn *pgx.Conn, f func(pgx.Tx) error) error {
	err := pgx.BeginTxFunc(ctx, conn, pgx.TxOptions{BeginQuery: "BEGIN READ ONLY; SET LOCAL search_path = pg_catalog, pg_temp; SET LOCAL jit = off"}, f)
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok && pg.Code == readOnlyTransaction {
		return bookkeeping(ctx, conn, f)
	}
	return err
}

// readOnlyTransaction is the SQLSTATE of a write in a read-only transaction.
const readOnlyTransaction = "25006"

// execIf runs a statement if a query returns a row. Both get the arguments.
func execIf(ctx context.Context, tx pgx.Tx, query, statement string, args ...any) error {
	var needed bool
	if err := tx.QueryRow(ctx, "SELECT EXISTS ("+query+")", args...).Scan(&needed); err != nil || !needed {
		return err
	}
	_, err := tx.Exec(ctx, statement, args...)
	return err
}

const (
	// briefLockWait is below PostgreSQL's deadlock_timeout, so that no client is chosen as a victim.
	briefLockWait = "500ms"
	writersWithin = 10 * time.Second
	writersPause  = 250 * time.Millisecond // in which the writers that queued go on
)

// waitBriefly bounds each wait for a lock in a transaction, because writers queue behind it.
func waitBriefly(ctx context.Context, tx pgx.Tx) error {
	_, err := tx.Exec(ctx, "SET LOCAL lock_timeout = '"+briefLockWait+"'")
	return err
}

// besideWriters is bookkeeping for an f that locks tables against writers. It repeats f while that fails with an error for which
// IsLocked holds, for writersWithin at most.
func besideWriters(ctx context.Context, conn *pgx.Conn, f func(pgx.Tx) error) error {
	for until := time.Now().Add(writersWithin); ; {
		err := bookkeeping(ctx, conn, func(tx pgx.Tx) error {
			if err := waitBriefly(ctx, tx); err != nil {
				return err
			}
			return f(tx)
		})
		if !IsLocked(err) || time.Now().After(until) {
			return err
		}
		if err := tick.Sleep(ctx, writersPause); err != nil {
			return err
		}
	}
}
