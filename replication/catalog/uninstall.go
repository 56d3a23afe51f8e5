package catalog

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
)

// UninstallOptions name what was installed in addition to the schema.
type UninstallOptions struct {
	Publication string // "" means DefaultPublication
}

// Uninstall removes everything that Quorate created in this database and on this
// server: triggers, event triggers, schemas, publication, replication slots and origins
// whose names begin with "quorate", settings made with ALTER SYSTEM, and the guard in the
// other databases. The sidecar
// must have stopped: if a replication slot is in use, nothing is changed, because COMMIT would
// return before any other region has the transaction. It can be repeated.
func Uninstall(ctx context.Context, conn *pgx.Conn, o UninstallOptions) error {
	if err := awaitNoSidecar(ctx, conn); err != nil {
		return err
	}
	// First, because a COMMIT that waits for a sidecar would block everything else.
	if err := resetSystemSettings(ctx, conn); err != nil {
		return err
	}
	if err := releaseCommits(ctx, conn); err != nil {
		return err
	}
	if err := restoreLimit(ctx, conn); err != nil {
		return err
	}
	rows, err := conn.Query(ctx, `SELECT slot_name FROM pg_replication_slots WHERE slot_name LIKE 'quorate%' AND database = current_database()`)
	if err != nil {
		return fmt.Errorf("list replication slots: %w", err)
	}
	slots, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil {
		return fmt.Errorf("list replication slots: %w", err)
	}
	for _, slot := range slots {
		if _, err := conn.Exec(ctx, "SELECT pg_drop_replication_slot($1)", slot); err != nil {
			return fmt.Errorf("drop replication slot %s (stop the sidecar first): %w", slot, err)
		}
	}
	if err := Remove(ctx, conn, o); err != nil {
		return err
	}
	if err := commitLocally(ctx, conn, "SELECT pg_replication_origin_drop(roname) FROM pg_replication_origin WHERE roname LIKE 'quorate%'"); err != nil {
		return fmt.Errorf("drop the replication origins: %w", err)
	}
	return releaseNeighbours(ctx, conn)
}

// Remove is the part of Uninstall that concerns this database alone.
func Remove(ctx context.Context, conn *pgx.Conn, o UninstallOptions) error {
	if o.Publication == "" {
		o.Publication = DefaultPublication
	}
	return bookkeeping(ctx, conn, func(tx pgx.Tx) error {
		if err := dropEventTriggers(ctx, tx); err != nil {
			return err
		}
		var refused bool
		if err := tx.QueryRow(ctx, "SELECT to_regprocedure('quorate.allow_large_objects()') IS NOT NULL").Scan(&refused); err != nil {
			return fmt.Errorf("check whether large objects are refused: %w", err)
		}
		if refused {
			if _, err := tx.Exec(ctx, "SELECT quorate.allow_large_objects()"); err != nil {
				return fmt.Errorf("allow large objects again: %w", err)
			}
		}
		if err := releasePublication(ctx, tx, o.Publication); err != nil {
			return err
		}
		for _, drop := range []string{
			// The marks of quorate.identify: before the installation, these had the default.
			`UPDATE pg_class c SET relreplident = 'd' FROM pg_trigger t
				WHERE c.relreplident = 'f' AND t.tgrelid = c.oid AND t.tgname = 'quorate_fence' AND t.tgisinternal AND t.tginitdeferred`,
			"DROP PUBLICATION IF EXISTS " + pgx.Identifier{o.Publication}.Sanitize(),
			"DROP SCHEMA IF EXISTS quorate_fence CASCADE", // including the triggers on user tables
			"DROP SCHEMA IF EXISTS " + SlotSchema + " CASCADE",
			"DROP SCHEMA IF EXISTS quorate CASCADE",
			"DROP FUNCTION IF EXISTS pg_catalog.quorate_number_types()",
		} {
			if _, err := tx.Exec(ctx, drop); err != nil {
				return fmt.Errorf("%s: %w", drop, err)
			}
		}
		return nil
	})
}

// slotFreeWithin is how long the server may take to notice that a sidecar was killed.
const slotFreeWithin = 2 * time.Second

// awaitNoSidecar returns an error if a sidecar uses one of its replication slots.
func awaitNoSidecar(ctx context.Context, conn *pgx.Conn) error {
	for until := time.Now().Add(slotFreeWithin); ; {
		var slot string
		var pid int
		err := conn.QueryRow(ctx, `SELECT slot_name, active_pid FROM pg_replication_slots
			WHERE slot_name LIKE 'quorate%' AND database = current_database() AND active_pid IS NOT NULL LIMIT 1`).Scan(&slot, &pid)
		switch {
		case errors.Is(err, pgx.ErrNoRows):
			return nil
		case err != nil:
			return fmt.Errorf("list replication slots: %w", err)
		case time.Now().After(until):
			return fmt.Errorf("nothing was changed, because the sidecar still runs: stop it first (process %d of the server sends to it, from replication slot %s)", pid, slot)
		}
		if err := sleep(ctx, 50*time.Millisecond); err != nil {
			return err
		}
	}
}

// restoreLimit restores the operator's connection limit of the database, and the rights
// of the sidecar's role, in case a sidecar was killed before it could do so.
func restoreLimit(ctx context.Context, conn *pgx.Conn) error {
	_, err := conn.Exec(ctx, `DO $$ DECLARE was text := current_setting('`+LimitSetting+`', true); BEGIN
		IF current_setting('`+LentSetting+`', true) = 'on' THEN
			EXECUTE format('ALTER ROLE %I NOSUPERUSER', session_user);
			EXECUTE format('ALTER DATABASE %I RESET `+LentSetting+`', current_database());
		END IF;
		IF was <> '' THEN
			EXECUTE format('ALTER DATABASE %I CONNECTION LIMIT %s', current_database(), was::int);
			EXECUTE format('ALTER DATABASE %I RESET `+LimitSetting+`', current_database());
		END IF; END $$`)
	if err != nil {
		return fmt.Errorf("restore the connection limit: %w", err)
	}
	return nil
}

func resetSystemSettings(ctx context.Context, conn *pgx.Conn) error {
	var exists bool
	if err := conn.QueryRow(ctx, "SELECT to_regclass('quorate.system_setting') IS NOT NULL").Scan(&exists); err != nil || !exists {
		return err
	}
	rows, err := conn.Query(ctx, "SELECT name FROM quorate.system_setting")
	if err != nil {
		return fmt.Errorf("list the settings made: %w", err)
	}
	names, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil {
		return fmt.Errorf("list the settings made: %w", err)
	}
	for _, name := range names {
		if err := resetSystem(ctx, conn, name); err != nil {
			return err
		}
	}
	return nil
}
