package catalog

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"quorate/tick"
)

const (
	// reloadUsual is the time after which reload looks for errors in the files, and reloadWithin that after which it fails anyway.
	reloadUsual  = 100 * time.Millisecond
	reloadWithin = 5 * time.Second
)

// ErrNotReloaded says that the server has not applied its files of settings.
var ErrNotReloaded = errors.New("the server does not load its configuration")

// reload makes the server read its configuration, and returns when this session, and
// therefore nearly every other one, has read it too.
func reload(ctx context.Context, conn *pgx.Conn) error {
	var before, now time.Time
	if err := conn.QueryRow(ctx, "SELECT pg_conf_load_time() FROM pg_reload_conf()").Scan(&before); err != nil {
		return fmt.Errorf("reload the configuration: %w", err)
	}
	for begun, looked := time.Now(), false; ; {
		late := time.Since(begun)
		if err := conn.QueryRow(ctx, "SELECT pg_conf_load_time()").Scan(&now); err != nil {
			return fmt.Errorf("wait for the configuration to be reloaded: %w", err)
		}
		switch {
		case !now.Equal(before): // It is earlier if the server's clock was set back since the last reload.
			conn.PgConn().CustomData()[loadedKey] = now
			return nil
		case late > reloadWithin:
			return fmt.Errorf("%w within %v: see PostgreSQL's log", ErrNotReloaded, reloadWithin)
		case late > reloadUsual && !looked:
			if err := checkLoadable(ctx, conn); err != nil {
				return err
			}
			looked = true
		}
		if err := tick.Sleep(ctx, 2*time.Millisecond); err != nil {
			return fmt.Errorf("wait for the configuration to be reloaded: %w", err)
		}
	}
}

// checkLoadable returns an ErrNotReloaded if the files have an error with which the server applies none of their settings.
func checkLoadable(ctx context.Context, conn *pgx.Conn) error {
	var fault *string
	err := conn.QueryRow(ctx, `SELECT CASE WHEN NOT bool_or(applied) THEN min(concat(sourcefile || ':' || sourceline || ': ', error)) FILTER (WHERE error IS NOT NULL) END
		FROM pg_file_settings`).Scan(&fault)
	switch {
	case err != nil:
		return fmt.Errorf("look for errors in the configuration: %w", err)
	case fault != nil:
		return fmt.Errorf("%w: correct %s", ErrNotReloaded, *fault)
	}
	return nil
}

// unloadedFiles selects the files that were changed after the server loaded them. A time in the future says nothing.
// It takes the time of the inode, because rsync and package managers give a new file an old time of modification.
// A file whose digest in $2 is still right does not count, unless the server has reloaded after $3: see package loadedfiles.
//
// The sidecar writes postgresql.auto.conf too, and reloads a moment later. So a fresh change of that file counts only if it has another
// value than this session. An older one always counts, because a session that was idle may have loaded it alone: see NoteLoaded.
// The server passes over that file in silence if it is gone or unreadable, so a reload must also keep synchronous_standby_names.
const unloadedFiles = `WITH entries AS MATERIALIZED (SELECT seqno, applied, setting AS exact, sourcefile, lower(name COLLATE "C") AS name, lower(setting COLLATE "C") AS setting, sourcefile LIKE '%/postgresql.auto.conf' AS auto FROM pg_file_settings),
	files (path) AS (SELECT unnest(ARRAY[current_setting('config_file'), current_setting('hba_file'), current_setting('ident_file')])
		UNION SELECT sourcefile FROM entries e WHERE NOT auto OR e.name NOT IN ('default_transaction_read_only', 'synchronous_standby_names')
			AND e.setting IS DISTINCT FROM lower(current_setting(e.name, true) COLLATE "C")),
	touched AS MATERIALIZED (SELECT path, f.size FROM files, pg_stat_file(path, true) f WHERE f.change > least(pg_conf_load_time(), $1::timestamptz) AND f.change <= clock_timestamp()
		UNION SELECT path, f.size FROM concat(current_setting('data_directory'), '/postgresql.auto.conf') path, pg_stat_file(path, true) f
			WHERE $1 IS NOT NULL AND (f.change IS NULL OR f.change > least(pg_conf_load_time(), $1) AND f.change <= clock_timestamp() - interval '2 s'))
	SELECT ARRAY(SELECT path FROM touched f
			WHERE CASE WHEN least(pg_conf_load_time(), $1) <= $3::timestamptz AND $2::jsonb ? path THEN ` + digestOfFile + ` IS DISTINCT FROM $2 ->> path ELSE true END
		UNION SELECT sourcefile FROM pg_settings
			WHERE name = 'synchronous_standby_names' AND sourcefile IS NOT NULL AND (SELECT bool_or(applied) FROM entries)
			AND current_setting('synchronous_standby_names') IS DISTINCT FROM (SELECT exact FROM entries e WHERE e.name = 'synchronous_standby_names' ORDER BY seqno DESC LIMIT 1)
		ORDER BY 1)`

// loadedKey names, in the custom data of a connection, what NoteLoaded was told.
const loadedKey = "quorate configuration loaded"

// NoteLoaded tells UnloadedFiles what pg_conf_load_time has returned to a session that is never idle for long. A session
// that was idle reloads only at its next query, and takes that for the time of the reload. A new session needs no such note.
func NoteLoaded(conn *pgx.Conn, at time.Time) {
	if known, _ := conn.PgConn().CustomData()[loadedKey].(time.Time); at.After(known) { // the other session may not have seen this one's reload yet
		conn.PgConn().CustomData()[loadedKey] = at
	}
}

// UnloadedFiles returns the server's files of settings and of access rules that have edits which are not in force.
func UnloadedFiles(ctx context.Context, conn *pgx.Conn) (paths []string, err error) {
	known := knownLoaded()
	at, noted := conn.PgConn().CustomData()[loadedKey].(time.Time)
	if err := conn.QueryRow(ctx, unloadedFiles, pgtype.Timestamptz{Time: at, Valid: noted}, known.Digests, known.At.Add(sameLoadWithin)).Scan(&paths); err != nil {
		return nil, fmt.Errorf("look for edits of the configuration that are not loaded: %w", err)
	}
	return paths, nil
}
