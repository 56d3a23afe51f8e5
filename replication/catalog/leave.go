package catalog

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"quorate/replication/ownname"
)

// leftSetting is on for a database that has left a cluster which may go on. It outlasts Uninstall, and tells
// the read-only default that MarkLeft has made from one of the operator's.
const leftSetting = "quorate.left_cluster"

// ServesRegion reports whether this server is a region's own, and not a restored copy or one from which Quorate was removed.
// A copy has no replication slot. But an operator may have dropped that of a region, because it kept WAL for a sidecar that
// was gone. Then COMMIT still waits for the sidecar, and the server did not begin with a backup.
func ServesRegion(ctx context.Context, conn *pgx.Conn) (serves bool, err error) {
	err = conn.QueryRow(ctx, `SELECT EXISTS (SELECT FROM pg_replication_slots WHERE slot_name ~ '`+ownname.LastingSlot+`')
		OR starts_with(ltrim(current_setting('synchronous_standby_names'), '"'), $1) AND (pg_stat_file('backup_label.old', true)).size IS NULL`, ApplicationName).Scan(&serves)
	if err != nil {
		return false, fmt.Errorf("find out whether the server is a restored copy: %w", err)
	}
	return serves, nil
}

// HasLeft reports whether MarkLeft was called for this database, and ClearLeft not since.
func HasLeft(ctx context.Context, conn *pgx.Conn) (left bool, err error) {
	err = conn.QueryRow(ctx, `SELECT EXISTS (SELECT FROM pg_db_role_setting s JOIN pg_database d ON d.oid = s.setdatabase
		WHERE d.datname = current_database() AND s.setrole = 0 AND $1 = ANY (s.setconfig))`, leftSetting+"=on").Scan(&left)
	if err != nil {
		return false, fmt.Errorf("find out whether the database has left a cluster: %w", err)
	}
	return left, nil
}

// MarkLeft makes transactions read-only by default in new sessions of this database and of the further ones. It also ends
// the sessions of all databases whose COMMIT waits, because Uninstall would acknowledge these commits, which no
// cluster has. The caller has closed the databases, and ended their sessions.
func MarkLeft(ctx context.Context, conn *pgx.Conn) error {
	further, err := recordedNames(ctx, conn)
	if err != nil {
		return err
	}
	if err := alterDatabases(ctx, conn, append(further, conn.Config().Database), "SET "+readOnlyDefault+" = on", "SET "+leftSetting+" = on"); err != nil {
		return fmt.Errorf("make the database read-only: %w", err)
	}
	return EndWaiting(ctx, conn)
}

// ClearLeft undoes MarkLeft for new sessions.
func ClearLeft(ctx context.Context, conn *pgx.Conn) error {
	var left []string
	err := conn.QueryRow(ctx, `SELECT ARRAY(SELECT d.datname::text FROM pg_db_role_setting s JOIN pg_database d ON d.oid = s.setdatabase
		WHERE s.setrole = 0 AND $1 = ANY (s.setconfig))`, leftSetting+"=on").Scan(&left)
	if err == nil {
		err = alterDatabases(ctx, conn, left, "RESET "+readOnlyDefault, "RESET "+leftSetting)
	}
	if err != nil {
		return fmt.Errorf("make the database writable: %w", err)
	}
	return nil
}

// alterDatabases runs actions of ALTER DATABASE in one transaction.
func alterDatabases(ctx context.Context, conn *pgx.Conn, databases []string, actions ...string) error {
	statements := &pgx.Batch{}
	for _, database := range databases {
		for _, action := range actions {
			statements.Queue("ALTER DATABASE " + pgx.Identifier{database}.Sanitize() + " " + action)
		}
	}
	return commitAllLocally(ctx, conn, statements)
}
