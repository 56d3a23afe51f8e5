package pgsession

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/jackc/pgx/v5/pgconn"
)

// ShowSetting is the setting of a server with which an operator asks to see the sidecar's statements.
const ShowSetting = "quorate.show_statements"

// An idle sidecar runs about ten statements a second, and one that sleeps. They would head pg_stat_statements, and fill
// the server's log. So each session turns off what records statements. Errors are still logged.
var quiet = map[string]string{
	"pg_stat_statements.track": "none", "auto_explain.log_min_duration": "-1", "log_statement": "none", "log_duration": "off",
	"log_min_duration_statement": "-1", "log_min_duration_sample": "-1", "log_transaction_sample_rate": "0",
}

// quietServers says by a server's address whether its newest session was kept quiet.
var quietServers sync.Map

const (
	// setQuiet is one statement, so that it is not counted itself.
	setQuiet = `SELECT pg_catalog.set_config(s.name, s.value, s.name = 'role') FROM (VALUES %s) s (name, value)
	WHERE pg_catalog.lower(coalesce(pg_catalog.current_setting('` + ShowSetting + `', true), '') COLLATE pg_catalog."C") NOT IN ('on', 'true', 'yes', '1')%s`
	// Only superusers may make these settings. The sidecar's role can become one, and does so for this statement.
	superuser = `(SELECT pg_catalog.min(r.rolname::pg_catalog.text) FROM pg_catalog.pg_roles r WHERE r.rolsuper AND pg_catalog.pg_has_role(r.oid, 'MEMBER'))`
)

// keepQuiet leaves a session as it is if the server refuses: nothing depends on these settings.
func keepQuiet(ctx context.Context, cfg *pgconn.Config, conn *pgconn.PgConn) error {
	var rows []string
	var condition string
	if conn.ParameterStatus("is_superuser") != "on" {
		rows, condition = []string{"('role', " + superuser + ")"}, " AND "+superuser+" IS NOT NULL"
	}
	for _, name := range slices.Sorted(maps.Keys(quiet)) {
		rows = append(rows, fmt.Sprintf("('%s', '%s')", name, quiet[name]))
	}
	results, err := conn.Exec(ctx, fmt.Sprintf(setQuiet, strings.Join(rows, ", "), condition)).ReadAll()
	if err == nil {
		quietServers.Store(address(cfg), len(results) == 1 && len(results[0].Rows) > 0)
	} else if _, refused := errors.AsType[*pgconn.PgError](err); !refused || conn.IsClosed() {
		return fmt.Errorf("keep a session out of the server's statistics: %w", err)
	}
	return nil
}

// QuietOptions returns what follows ProgramOptions for a program that runs as a superuser, to keep it as quiet as the
// other sessions with its server.
func QuietOptions(cfg *pgconn.Config) string {
	if isQuiet, known := quietServers.Load(address(cfg)); !known || !isQuiet.(bool) {
		return ""
	}
	return asOptions(quiet)
}
