package catalog

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"
)

// EveryShard is the name under which a repair is recorded that has left nothing to undo in any log.
// PostgreSQL may send an undone commit again after its shard has moved to another log.
const EveryShard = ""

// RecordRepair records, in the transaction open on conn, that this transaction undoes
// those commits of an incarnation up to lsn that are not effective, and brings the
// database to a slot.
func RecordRepair(ctx context.Context, conn *pgx.Conn, shard string, incarnation uint64, lsn pglogrepl.LSN, slot uint64) error {
	_, err := conn.Exec(ctx, `INSERT INTO quorate.repair (shard, incarnation, lsn, slot) VALUES ($1, $2, $3::text::pg_lsn, $4)
		ON CONFLICT (shard) DO UPDATE SET incarnation = excluded.incarnation, lsn = excluded.lsn, slot = excluded.slot, at = excluded.at`,
		shard, int64(incarnation), lsn.String(), int64(slot))
	if err != nil {
		return fmt.Errorf("record the repair up to %s: %w", lsn, err)
	}
	return nil
}

// ReadRepaired returns the position up to which commits of an incarnation were undone,
// in the shard's log or in all logs; zero if none were.
func ReadRepaired(ctx context.Context, conn *pgx.Conn, shard string, incarnation uint64) (pglogrepl.LSN, error) {
	var text string
	err := conn.QueryRow(ctx, "SELECT lsn::text FROM quorate.repair WHERE shard IN ($1, $2) AND incarnation = $3 ORDER BY repair.lsn DESC LIMIT 1",
		shard, EveryShard, int64(incarnation)).Scan(&text)
	if errors.Is(err, pgx.ErrNoRows) {
		return 0, nil
	}
	if err != nil {
		return 0, fmt.Errorf("read up to where commits were undone: %w", err)
	}
	return pglogrepl.ParseLSN(text)
}
