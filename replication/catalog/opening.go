package catalog

import (
	"context"
	"errors"
	"fmt"
	"math"

	"github.com/jackc/pgx/v5"

	"quorate/replication/sqltext"
)

// Opening records when a shard's fence was last opened after another region's term, or
// for the first time.
type Opening struct {
	Counter, Replica int64  // the ballot of the term; 0, 0 if there was none
	Horizon          uint64 // a transaction id, with its epoch, that was new when everything before the term had been applied: transactions that began to write earlier have a lower one
}

// Horizon returns a new transaction id, with its epoch. All transactions that have an
// id by then have a lower one.
func Horizon(ctx context.Context, conn *pgx.Conn) (uint64, error) {
	var xid int64
	if err := conn.QueryRow(ctx, "SELECT pg_current_xact_id()::text::bigint").Scan(&xid); err != nil {
		return 0, fmt.Errorf("take a new transaction id: %w", err)
	}
	return uint64(xid), nil
}

// OpenTerm is OpenFence after another region's term, or for the first time. It records
// o in the transaction that opens the fence. So no client writes before the record is
// flushed, and nothing is recorded if the fence does not open.
func OpenTerm(ctx context.Context, conn *pgx.Conn, shard string, o Opening) error {
	return openFence(ctx, conn, o.statement(shard), shard, o.Counter, o.Replica)
}

// statement returns the SQL that opens the fence and records the opening; it returns a
// row if it did.
func (o Opening) statement(shard string) string {
	return o.recordIf(shard, fmt.Sprintf("quorate.open_fence(%s, %d, %d)", sqltext.Literal(shard), o.Counter, o.Replica))
}

// recordIf returns the SQL that records the opening and its time if an expression is true; it returns a
// row if it did. quorate.send_tag needs the time.
func (o Opening) recordIf(shard, opens string) string {
	return fmt.Sprintf(`WITH recorded AS (
			INSERT INTO quorate.opening (shard, counter, replica, horizon) SELECT %s, %d, %d, %d WHERE %s
			ON CONFLICT (shard) DO UPDATE SET counter = excluded.counter, replica = excluded.replica, horizon = excluded.horizon
			RETURNING shard)
		INSERT INTO quorate.opening_time SELECT shard, pg_catalog.clock_timestamp() FROM recorded
		ON CONFLICT (shard) DO UPDATE SET opened = excluded.opened
		RETURNING true`, sqltext.Literal(shard), o.Counter, o.Replica, o.Horizon, opens)
}

// RehearseOpening runs what OpenTerm will run, and rolls it back, because the first
// time in a session takes longer. The fence must be closed.
func RehearseOpening(ctx context.Context, conn *pgx.Conn, shard string) error {
	errBack := errors.New("rehearsed")
	err := pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
		// Use the highest possible ballot, so that no step is skipped.
		if _, err := tx.Exec(ctx, "SET TRANSACTION READ WRITE; "+Opening{Counter: math.MaxInt64}.statement(shard)); err != nil {
			return err
		}
		return errBack
	})
	if !errors.Is(err, errBack) {
		return fmt.Errorf("rehearse the opening of shard %s: %w", shard, err)
	}
	return nil
}

// ReadOpening returns the zero Opening if the fence was never opened in this database.
func ReadOpening(ctx context.Context, conn *pgx.Conn, shard string) (Opening, error) {
	var o Opening
	var horizon int64
	err := conn.QueryRow(ctx, "SELECT counter, replica, horizon FROM quorate.opening WHERE shard = $1", shard).Scan(&o.Counter, &o.Replica, &horizon)
	if errors.Is(err, pgx.ErrNoRows) {
		return Opening{}, nil
	}
	if err != nil {
		return Opening{}, fmt.Errorf("read the last opening: %w", err)
	}
	o.Horizon = uint64(horizon)
	return o, nil
}
