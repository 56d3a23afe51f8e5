package catalog

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/ownname"
	"quorate/replication/pgsession"
	"quorate/tick"
)

// UninstallOptions name what was installed in addition to the schema.
type UninstallOptions struct {
	Publication string // "" means DefaultPublication
}

// Uninstall removes everything that Quorate created in this database, in the further ones and on this
// server: triggers, event triggers, schemas, publication, its replication slots and
// origins, settings made with ALTER SYSTEM, and the guard in the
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
	further, err := formerlyReplicated(ctx, conn)
	if err != nil {
		return err
	}
	// Before the first database, which has the list of the others, and the rights that were lent to enter them.
	err = inEach(ctx, conn, further, func(other *pgx.Conn) error {
		if err := restoreLimit(ctx, other); err != nil {
			return err
		}
		if _, err := ReleaseOrigins(ctx, other); err != nil {
			return err
		}
		return disarm(ctx, other, o)
	})
	if err != nil {
		return err
	}
	if err := restoreLimit(ctx, conn); err != nil {
		return err
	}
	if err := Unreserve(ctx, conn); err != nil {
		return err
	}
	if _, err := ReleaseOrigins(ctx, conn); err != nil {
		return err
	}
	if err := disarm(ctx, conn, o); err != nil {
		return err
	}
	rows, err := conn.Query(ctx, `SELECT slot_name FROM pg_replication_slots WHERE `+ownSlots)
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
	if err := commitLocally(ctx, conn, "SELECT pg_replication_origin_drop(roname) FROM pg_replication_origin WHERE roname ~ '"+ownname.Origin+"'"); err != nil {
		return fmt.Errorf("drop the replication origins: %w", err)
	}
	if err := releaseNeighbours(ctx, conn); err != nil {
		return err
	}
	// Last, because it may have to wait for clients.
	if err := inEach(ctx, conn, further, func(other *pgx.Conn) error { return removeRemnants(ctx, other) }); err != nil {
		return err
	}
	for _, name := range further { // one that its owner has closed stays so
		if err := commitLocally(ctx, conn, "ALTER DATABASE "+pgx.Identifier{name}.Sanitize()+" RESET "+pgsession.ClosedSetting); err != nil {
			return fmt.Errorf("database %s: %w", name, err)
		}
	}
	return removeRemnants(ctx, conn)
}

// ownSlots is true for the replication slots of this database and of the further ones.
const ownSlots = `(slot_name ~ '` + ownname.Slot + `' AND database = current_database() OR slot_name ~ '` + ownname.FurtherSlot + `')`

// recordedNames returns the present names of the further databases that the first one records.
func recordedNames(ctx context.Context, conn *pgx.Conn) (names []string, err error) {
	recorded, err := Databases(ctx, conn)
	if err != nil {
		return nil, err
	}
	oids := make([]uint32, len(recorded))
	for i, d := range recorded {
		oids[i] = d.OID
	}
	if err := conn.QueryRow(ctx, "SELECT ARRAY(SELECT datname::text FROM pg_database WHERE oid = ANY ($1) AND datconnlimit <> -2 ORDER BY 1)", oids).Scan(&names); err != nil {
		return nil, fmt.Errorf("list the further databases: %w", err)
	}
	return names, nil
}

// formerlyReplicated returns the further databases, and the others that say that they are one: those that were put
// aside, or whose creation was interrupted. It needs no slots and no origins, which a backup or pg_upgrade loses.
func formerlyReplicated(ctx context.Context, conn *pgx.Conn) ([]string, error) {
	names, err := recordedNames(ctx, conn)
	if err != nil {
		return nil, err
	}
	var others []string
	err = conn.QueryRow(ctx, `SELECT ARRAY(SELECT datname::text FROM pg_database WHERE datallowconn AND NOT datistemplate
		AND datname <> current_database() AND datname::text <> ALL ($1) ORDER BY 1)`, append([]string{"postgres"}, names...)).Scan(&others)
	if err != nil {
		return nil, fmt.Errorf("list the databases: %w", err)
	}
	for _, name := range others {
		// A database that cannot be entered is left as it is: the cluster does not know it.
		_ = elsewhere(ctx, conn, name, func(ctx context.Context, other *pgx.Conn) error {
			var is bool
			err := other.QueryRow(ctx, "SELECT to_regclass('quorate.further') IS NOT NULL").Scan(&is)
			if err == nil && is {
				err = other.QueryRow(ctx, "SELECT EXISTS (SELECT FROM quorate.further)").Scan(&is)
			}
			if err == nil && is {
				names = append(names, name)
			}
			return err
		})
	}
	return names, ctx.Err()
}

// inEach runs f in a session with each of some databases of conn's server.
func inEach(ctx context.Context, conn *pgx.Conn, databases []string, f func(*pgx.Conn) error) error {
	for _, name := range databases {
		other, err := pgsession.ConnectBeside(ctx, conn, name)
		if err == nil {
			err = f(other)
			pgsession.Close(other)
		}
		if err != nil {
			return fmt.Errorf("database %s: %w", name, err)
		}
	}
	return nil
}

// slotFreeWithin is how long the server may take to notice that a sidecar was killed.
const slotFreeWithin = 2 * time.Second

// AwaitNoSidecar returns an error if a sidecar uses one of its replication slots.
func AwaitNoSidecar(ctx context.Context, conn *pgx.Conn) error {
	for until := time.Now().Add(slotFreeWithin); ; {
		var slot string
		var pid int
		err := conn.QueryRow(ctx, `SELECT slot_name, active_pid FROM pg_replication_slots
			WHERE `+ownSlots+` AND active_pid IS NOT NULL LIMIT 1`).Scan(&slot, &pid)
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
