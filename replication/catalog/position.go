package catalog

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"
)

// versionWithoutShards is the schema version of a database that never had a shard beside
// main, so that its region can go back to a binary that keeps no positions. A binary that
// finds a newer version than it knows refuses the database: it would look for the positions
// elsewhere, and apply entries a second time.
const versionWithoutShards = 8

// KeepPositions prepares the database to hold the positions of shards beside main.
func KeepPositions(ctx context.Context, conn *pgx.Conn) error {
	var ready bool
	if err := conn.QueryRow(ctx, "SELECT to_regclass('quorate.position') IS NOT NULL").Scan(&ready); err != nil {
		return fmt.Errorf("look for the positions of shards: %w", err)
	}
	if ready {
		return nil
	}
	steps, err := readMigrations()
	if err != nil {
		return err
	}
	return bookkeeping(ctx, conn, func(tx pgx.Tx) error {
		// Not by migrate, because the database may have a later version without this one.
		if err := tx.QueryRow(ctx, "SELECT to_regclass('quorate.position') IS NOT NULL").Scan(&ready); err != nil || ready {
			return err
		}
		err := withOwnTablesHidden(ctx, tx, DefaultPublication, func() error {
			_, err := tx.Exec(ctx, steps[versionWithoutShards])
			return err
		})
		if err != nil {
			return fmt.Errorf("create the positions of shards: %w", err)
		}
		_, err = tx.Exec(ctx, "INSERT INTO quorate.version (version, objects) SELECT $1 + 1, objects FROM quorate.version WHERE version = $1", versionWithoutShards)
		return err
	})
}

// SetPosition records where a new database stands in the log of a shard.
func SetPosition(ctx context.Context, conn *pgx.Conn, name string, slot uint64) error {
	if err := KeepPositions(ctx, conn); err != nil {
		return err
	}
	err := commitLocally(ctx, conn, "INSERT INTO quorate.position (name, slot) VALUES ($1, $2) ON CONFLICT ON CONSTRAINT position_pkey DO UPDATE SET slot = excluded.slot", name, int64(slot))
	if err != nil {
		return fmt.Errorf("set position %s: %w", name, err)
	}
	return nil
}
