package pgsession

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strconv"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/replication/pgversion"
)

// setting turns event triggers off. It exists from version 17 on, like login event
// triggers, and an older server refuses a connection that sets it.
const setting = "event_triggers"

// firstMajor is the first version with that setting.
const firstMajor = 17

// SQLSTATEs of a server that refuses a setting.
const (
	codeUnknown      = "42704"
	codeNotPermitted = "42501"
)

// servers holds the version of each server, by address. One that refuses the setting writes
// that into its log.
var servers sync.Map

type version struct {
	major int // 0: not known
	found time.Time
}

// askAgain is how long a version counts if connections fail, perhaps because the server was
// upgraded meanwhile.
const askAgain = 10 * time.Minute

// Connect is pgx.ConnectConfig without login event triggers. In the session that it
// returns event triggers do fire, whatever the server's setting is, because they
// capture DDL and put the fence on new tables.
func Connect(ctx context.Context, cfg *pgx.ConnConfig) (*pgx.Conn, error) {
	var conn *pgx.Conn
	err := past(ctx, &cfg.Config, func() (*pgconn.PgConn, error) {
		var err error
		if conn, err = pgx.ConnectConfig(ctx, cfg); err != nil {
			return nil, err
		}
		return conn.PgConn(), nil
	})
	if err == nil {
		if err = logNoValues(ctx, conn.PgConn()); err != nil {
			conn.Close(ctx)
		}
	}
	if err != nil {
		return nil, err
	}
	return conn, nil
}

// ConnectSearching is Connect for a session that looks up names in a search_path of its own.
// The default stays that of the database, because the scripts of some extensions, such as
// postgis_topology, add a schema to it and go on with the result.
func ConnectSearching(ctx context.Context, cfg *pgx.ConnConfig, path string) (*pgx.Conn, error) {
	delete(cfg.RuntimeParams, "search_path")
	conn, err := Connect(ctx, cfg)
	if err != nil {
		return nil, err
	}
	if _, err := conn.PgConn().Exec(ctx, "SET search_path = "+path).ReadAll(); err != nil {
		Close(conn)
		return nil, err
	}
	return conn, nil
}

// Close closes a session within a bounded time, also when the caller's context has ended.
func Close(conn *pgx.Conn) {
	ctx, cancel := context.WithTimeout(context.Background(), closeWithin)
	defer cancel()
	_ = conn.Close(ctx) // the connection is given up, whatever the server answers
}

// closeWithin is how long a server may take to notice that a session ends.
const closeWithin = 2 * time.Second

// ConnectPlain is pgconn.ConnectConfig without login event triggers; see Connect.
func ConnectPlain(ctx context.Context, cfg *pgconn.Config) (conn *pgconn.PgConn, err error) {
	err = past(ctx, cfg, func() (*pgconn.PgConn, error) {
		conn, err = pgconn.ConnectConfig(ctx, cfg)
		return conn, err
	})
	if err != nil {
		return nil, err
	}
	return conn, nil
}

func past(ctx context.Context, cfg *pgconn.Config, connect func() (*pgconn.PgConn, error)) error {
	server := address(cfg)
	known, is := servers.Load(server)
	if !is {
		known = askVersion(ctx, cfg)
	}
	v := known.(version)
	if v.major == 0 || v.major >= firstMajor {
		cfg.RuntimeParams[setting] = "off"
		conn, err := connect()
		delete(cfg.RuntimeParams, setting)
		if err == nil {
			servers.Store(server, versionOf(conn))
			return fireAgain(ctx, conn)
		}
		// If these codes have another cause than the setting, the next attempt fails with that.
		switch refusal(err) {
		case codeUnknown:
		case codeNotPermitted: // not a superuser: the caller reports that
		default:
			return err
		}
	}
	conn, err := connect()
	switch {
	case err == nil:
		servers.Store(server, versionOf(conn))
	case time.Since(v.found) > askAgain:
		servers.Delete(server)
	}
	return err
}

// askVersion asks in database postgres, where the sidecar's role must be let in anyway and
// applications have no triggers.
func askVersion(ctx context.Context, cfg *pgconn.Config) version {
	there := cfg.Copy()
	there.Database = "postgres"
	there.RuntimeParams = map[string]string{"application_name": cfg.RuntimeParams["application_name"]}
	conn, err := pgconn.ConnectConfig(ctx, there)
	if err != nil { // the caller finds out why, if it is not for that database
		return version{found: time.Now()}
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeWithin)
	defer cancel()
	_ = conn.Close(ctx) // it has told what was asked
	return versionOf(conn)
}

func versionOf(conn *pgconn.PgConn) version {
	return version{pgversion.Major(conn.ParameterStatus("server_version")), time.Now()}
}

// fireAgain turns event triggers on in a session that was opened without them.
func fireAgain(ctx context.Context, conn *pgconn.PgConn) error {
	if _, err := conn.Exec(ctx, "SET "+setting+" = on").ReadAll(); err != nil {
		conn.Close(ctx)
		return fmt.Errorf("set %s: %w", setting, err)
	}
	return nil
}

// refusal returns the SQLSTATE with which the server refused a connection; "" if the
// error is not the server's.
func refusal(err error) string {
	var pg *pgconn.PgError
	if errors.As(err, &pg) {
		return pg.Code
	}
	return ""
}

func address(cfg *pgconn.Config) string {
	return net.JoinHostPort(cfg.Host, strconv.Itoa(int(cfg.Port)))
}
