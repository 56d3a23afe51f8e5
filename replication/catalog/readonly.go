package catalog

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/replication/globals"
	"quorate/replication/pgsession"
)

// A change of role switches default_transaction_read_only, with ALTER SYSTEM and a reload. But the server's files belong
// to the operator. With a typo in them a reload applies nothing, and with an edit that nobody has loaded yet it would put
// that edit into force in the middle of a failover. In both cases the sidecar leaves the reload out, and stores an
// override: a setting for all roles that only this server has. It reaches only sessions that begin later.

const readOnlyDefault = "default_transaction_read_only"

// SetReadOnlyDefault sets default_transaction_read_only for all sessions of the server
// that do not set it themselves, so that drivers which look for a read-write server
// skip this one. The sidecar's own sessions turn it off.
//
// If ALTER SYSTEM is forbidden the setting stays unchanged, which Check reports: a
// region must be able to lead there too.
func SetReadOnlyDefault(ctx context.Context, conn *pgx.Conn, on bool) error {
	now, err := readDefault(ctx, conn)
	if err != nil || now.forbidden && (on || !now.made) {
		return err
	}
	return now.switchTo(ctx, conn, on)
}

// LeaveReadOnlyDefault undoes what SetReadOnlyDefault did, if it did anything. A value
// set by someone else stays.
func LeaveReadOnlyDefault(ctx context.Context, conn *pgx.Conn) error {
	now, err := readDefault(ctx, conn)
	if err != nil || !now.made {
		return err
	}
	return now.switchTo(ctx, conn, false)
}

// readOnlyState is what the sidecar has done to the default.
type readOnlyState struct {
	forbidden bool   // ALTER SYSTEM is
	made      bool   // the server may have loaded the value on from the sidecar
	override  string // on, off, or empty
}

func readDefault(ctx context.Context, conn *pgx.Conn) (s readOnlyState, err error) {
	err = conn.QueryRow(ctx, `SELECT current_setting('allow_alter_system', true) IS NOT DISTINCT FROM 'off',
		EXISTS (SELECT FROM quorate.system_setting WHERE name = $1),
		coalesce((SELECT split_part(v, '=', 2) FROM pg_db_role_setting, unnest(setconfig) v WHERE setrole = 0 AND setdatabase = 0 AND starts_with(v, $2) LIMIT 1), '')`,
		readOnlyDefault, globals.ReadOnlyOverride).Scan(&s.forbidden, &s.made, &s.override)
	if err != nil {
		return s, fmt.Errorf("check how %s is set: %w", readOnlyDefault, err)
	}
	return s, nil
}

func (s readOnlyState) switchTo(ctx context.Context, conn *pgx.Conn, on bool) error {
	loaded, err := loadDefault(ctx, conn, on)
	if err != nil {
		return err
	}
	override := ""
	switch {
	case on && (!loaded || s.override == "on"): // once stored, it tells the next promotion that sessions have begun with it
		override = "on"
	case loaded:
	case s.made || s.override != "":
		override = "off"
	}
	if override == s.override {
		return nil
	}
	if err := storeOverride(ctx, conn, override); err != nil || on || s.override == "off" {
		return err
	}
	return endReadOnlySessions(ctx, conn)
}

// loadDefault writes the default to postgresql.auto.conf, and reports whether the server has loaded it.
func loadDefault(ctx context.Context, conn *pgx.Conn, on bool) (loaded bool, err error) {
	edited, err := UnloadedFiles(ctx, conn)
	load := err == nil && len(edited) == 0
	if err != nil && !isRefusal(conn, err) {
		return false, err
	}
	statement := "ALTER SYSTEM RESET " + readOnlyDefault
	if on {
		statement = "ALTER SYSTEM SET " + readOnlyDefault + " = 'on'"
		if err := noteSystemSetting(ctx, conn, readOnlyDefault); err != nil {
			return false, err
		}
	}
	if _, err = conn.Exec(ctx, statement); err == nil && load {
		err = reload(ctx, conn)
	}
	switch {
	case err != nil && !isRefusal(conn, err):
		return false, fmt.Errorf("change %s: %w", readOnlyDefault, err)
	case err != nil || !load:
		return false, nil
	case on:
		return true, nil
	}
	return true, forgetSystemSetting(ctx, conn, readOnlyDefault)
}

// isRefusal reports whether an error comes from the state of the server's files, and not from that of the session.
func isRefusal(conn *pgx.Conn, err error) bool {
	const cancelled = "57014"
	pg, refused := errors.AsType[*pgconn.PgError](err)
	return !conn.IsClosed() && (refused && pg.Code != cancelled || errors.Is(err, ErrNotReloaded))
}

// storeOverride stores the override, or removes it with an empty value. It comes first in its row, so that a value of the operator's there wins.
func storeOverride(ctx context.Context, conn *pgx.Conn, value string) error {
	const forAll = "setrole = 0 AND setdatabase = 0"
	own := []string{}
	if value != "" {
		own = append(own, globals.ReadOnlyOverride+value)
	}
	b := &pgx.Batch{}
	b.Queue(`INSERT INTO pg_catalog.pg_db_role_setting (setrole, setdatabase, setconfig) SELECT 0, 0, '{}' WHERE NOT EXISTS (SELECT FROM pg_catalog.pg_db_role_setting WHERE ` + forAll + `)`)
	b.Queue(`UPDATE pg_catalog.pg_db_role_setting SET setconfig = $1::text[] || ARRAY(SELECT v FROM pg_catalog.unnest(setconfig) v WHERE NOT pg_catalog.starts_with(v, $2)) WHERE `+forAll,
		own, globals.ReadOnlyOverride)
	b.Queue(`DELETE FROM pg_catalog.pg_db_role_setting WHERE setconfig = '{}' AND ` + forAll)
	if err := commitAllLocally(ctx, conn, b); err != nil {
		return fmt.Errorf("override %s: %w", readOnlyDefault, err)
	}
	return nil
}

// endReadOnlySessions ends the sessions that have begun with a read-only default which no reload will take from them.
// A pool would otherwise keep them, and all its writes would fail. A session that has written is not one of them.
func endReadOnlySessions(ctx context.Context, conn *pgx.Conn) error {
	var databases []string
	var now time.Time
	err := conn.QueryRow(ctx, "SELECT ARRAY(SELECT DISTINCT datname::text FROM pg_stat_activity WHERE backend_type = 'client backend' AND datname IS NOT NULL), clock_timestamp()").Scan(&databases, &now)
	earlier := "a.backend_type = 'client backend' AND a.backend_xid IS NULL AND a.backend_start < '" + now.UTC().Format(time.RFC3339Nano) + "'"
	for _, database := range databases {
		if err == nil {
			_, err = endSessions(ctx, conn, pgsession.ForReadOnlyDefault, database, earlier)
		}
	}
	if err != nil {
		return fmt.Errorf("end the sessions that are read-only by default: %w", err)
	}
	return nil
}
