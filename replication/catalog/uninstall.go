package catalog

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/tick"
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
	if err := AwaitNoSidecar(ctx, conn); err != nil {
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
	if err := Unreserve(ctx, conn); err != nil {
		return err
	}
	if err := disarm(ctx, conn, o); err != nil {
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
	if err := commitLocally(ctx, conn, "SELECT pg_replication_origin_drop(roname) FROM pg_replication_origin WHERE roname LIKE 'quorate%'"); err != nil {
		return fmt.Errorf("drop the replication origins: %w", err)
	}
	if err := releaseNeighbours(ctx, conn); err != nil {
		return err
	}
	return removeRemnants(ctx, conn) // last, because it may have to wait for clients
}

// slotFreeWithin is how long the server may take to notice that a sidecar was killed.
const slotFreeWithin = 2 * time.Second

// AwaitNoSidecar returns an error if a sidecar uses one of its replication slots.
func AwaitNoSidecar(ctx context.Context, conn *pgx.Conn) error {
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
		if err := tick.Sleep(ctx, 50*time.Millisecond); err != nil {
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
