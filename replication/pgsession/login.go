package pgsession

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/replication/sqltext"
)

// eventTriggers turns event triggers off. It exists from eventTriggersSince on, like login event triggers.
const (
	eventTriggers      = "event_triggers"
	eventTriggersSince = 170000
)

// SQLSTATEs of a server that refuses a setting.
const (
	codeUnknown      = "42704"
	codeNotPermitted = "42501"
)

// closeWithin is how long a server may take to notice that a session ends.
const closeWithin = 2 * time.Second

// Connect opens a session with the fixed settings, and without running login event triggers. In the session that it
// returns event triggers do fire, whatever the server's setting is, because they capture DDL and put the fence on new tables.
func Connect(ctx context.Context, cfg *pgx.ConnConfig, o Options) (conn *pgx.Conn, err error) {
	cfg = cfg.Copy()
	err = open(ctx, &cfg.Config, o, func() (*pgconn.PgConn, error) {
		if conn, err = pgx.ConnectConfig(ctx, cfg); err != nil {
			return nil, err
		}
		return conn.PgConn(), nil
	})
	if err != nil {
		return nil, err
	}
	return conn, nil
}

// ConnectPlain is Connect for a connection without pgx's conversions, such as a walsender's.
func ConnectPlain(ctx context.Context, cfg *pgconn.Config, o Options) (conn *pgconn.PgConn, err error) {
	cfg = cfg.Copy()
	err = open(ctx, cfg, o, func() (*pgconn.PgConn, error) {
		conn, err = pgconn.ConnectConfig(ctx, cfg)
		return conn, err
	})
	if err != nil {
		return nil, err
	}
	return conn, nil
}

// TryLogin opens a session and closes it again, without running any statement.
func TryLogin(ctx context.Context, cfg *pgconn.Config, o Options) error {
	cfg = cfg.Copy()
	conn, err := logIn(ctx, cfg, o, func() (*pgconn.PgConn, error) { return pgconn.ConnectConfig(ctx, cfg) })
	if err != nil {
		return err
	}
	return conn.Close(ctx)
}

// ConnectBeside opens a session like conn with another database of its server.
func ConnectBeside(ctx context.Context, conn *pgx.Conn, database string) (*pgx.Conn, error) {
	cfg := conn.Config()
	cfg.Database = database
	delete(cfg.RuntimeParams, eventTriggers)
	return Connect(ctx, cfg, Options{Settings: cfg.RuntimeParams})
}

// ConnectSearching is Connect for a session that sets its search_path only after it has begun.
// The default stays that of the database, because the scripts of some extensions, such as
// postgis_topology, add a schema to it and go on with the result.
func ConnectSearching(ctx context.Context, cfg *pgx.ConnConfig, o Options) (*pgx.Conn, error) {
	settings := fixed()
	maps.Copy(settings, o.Settings)
	path := settings["search_path"]
	o.Settings, settings["search_path"] = settings, Inherited
	conn, err := Connect(ctx, cfg, o)
	if err != nil {
		return nil, err
	}
	if _, err := conn.PgConn().Exec(ctx, "SET search_path = "+path).ReadAll(); err != nil {
		Close(conn)
		return nil, err
	}
	return conn, nil
}

// ProgramOptions returns the value of PGOPTIONS with which one of PostgreSQL's programs, such as pg_dump, opens its
// sessions as Connect would. The caller gives it its name and its encoding.
func ProgramOptions(ctx context.Context, cfg *pgconn.Config, settings map[string]string) string {
	var versioned map[string]string
	if v := versionAt(ctx, cfg, cfg.RuntimeParams["application_name"]); v.num != 0 {
		versioned = fixedIn(v.num)
	}
	parameters := Options{Settings: settings}.parameters(cfg.RuntimeParams, versioned)
	options := parameters["options"]
	for _, name := range []string{"options", "application_name", "client_encoding"} {
		delete(parameters, name)
	}
	return options + asOptions(parameters)
}

// Close closes a session within a bounded time, also when the caller's context has ended.
func Close(conn *pgx.Conn) { closeWith(conn.Close) }

func closeWith(end func(context.Context) error) {
	ctx, cancel := context.WithTimeout(context.Background(), closeWithin)
	defer cancel()
	_ = end(ctx) // the connection is given up, whatever the server answers
}

// open opens every session of the sidecar and of its tools. connect connects with cfg, whose parameters open sets.
func open(ctx context.Context, cfg *pgconn.Config, o Options, connect func() (*pgconn.PgConn, error)) error {
	conn, err := logInAjar(ctx, cfg, o, connect)
	if err != nil {
		return err
	}
	if err = keepQuiet(ctx, cfg, conn); err == nil {
		err = setRemaining(ctx, conn, cfg.RuntimeParams)
	}
	if err != nil {
		closeWith(conn.Close)
		return err
	}
	return nil
}

// logIn begins a session with those of the fixed settings that the server takes from its role.
func logIn(ctx context.Context, cfg *pgconn.Config, o Options, connect func() (*pgconn.PgConn, error)) (*pgconn.PgConn, error) {
	given, v := cfg.RuntimeParams, versionAt(ctx, cfg, o.Name)
	try := func(versioned map[string]string) (*pgconn.PgConn, error) {
		cfg.RuntimeParams = o.parameters(given, versioned)
		return connect()
	}
	versioned := fixedIn(v.assumed())
	if v.assumed() >= eventTriggersSince {
		versioned[eventTriggers] = "off"
	}
	// If these codes have another cause than the settings that are left out, the next attempt fails with that.
	conn, err := try(versioned)
	if refusal(err) == codeNotPermitted && versioned[eventTriggers] != "" { // not a superuser: the caller reports that
		delete(versioned, eventTriggers)
		conn, err = try(versioned)
	}
	if refusal(err) == codeUnknown { // the server has another version
		conn, err = try(nil)
	}
	if err != nil {
		v.forgetIfOld(cfg)
		return nil, err
	}
	servers.Store(address(cfg), versionOf(conn))
	return conn, nil
}

// setRemaining makes the fixed settings that a session has not begun with, and turns event triggers on again.
func setRemaining(ctx context.Context, conn *pgconn.PgConn, begun map[string]string) error {
	v := versionOf(conn)
	settings := fixedIn(v.num)
	superuser := conn.ParameterStatus("is_superuser") == "on"
	if superuser {
		maps.Copy(settings, fixedForSuperusers)
	}
	maps.DeleteFunc(settings, func(name, _ string) bool { return hasFold(begun, name) })
	if begun[eventTriggers] != "" || superuser && v.num >= eventTriggersSince {
		settings[eventTriggers] = "on"
	}
	// Such a database is not replicated, and serves to reach the catalogs that all databases share. Their names and settings
	// are in UTF-8, so they must not be converted. Translated messages would not be UTF-8 then.
	if encoding := conn.ParameterStatus("server_encoding"); encoding != "" && encoding != "UTF8" {
		settings["client_encoding"] = encoding
		if superuser {
			settings["lc_messages"] = "C"
		}
	}
	if len(settings) == 0 {
		return nil
	}
	var statements []string
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		statements = append(statements, "SET "+name+" = "+sqltext.Literal(settings[name]))
	}
	if _, err := conn.Exec(ctx, strings.Join(statements, "; ")).ReadAll(); err != nil {
		return fmt.Errorf("fix the settings of a session: %w", err)
	}
	return nil
}

// refusal returns the SQLSTATE with which the server refused a connection; "" if the
// error is not the server's.
func refusal(err error) string {
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok {
		return pg.Code
	}
	return ""
}
