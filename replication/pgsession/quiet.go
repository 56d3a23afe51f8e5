package pgsession

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5/pgconn"
)

// ShowSetting is the setting of a server with which an operator asks to see the sidecar's statements.
const ShowSetting = "quorate.show_statements"

// An idle sidecar runs about ten statements a second, and one that sleeps. They would head pg_stat_statements, and fill
// the server's log. So each session turns off what records statements, in one statement that is not counted itself.
// Errors are still logged.
const (
	quiet = `SELECT pg_catalog.set_config(s.name, s.value, s.name = 'role') FROM (VALUES %s
	('pg_stat_statements.track', 'none'), ('auto_explain.log_min_duration', '-1'), ('log_statement', 'none'), ('log_duration', 'off'),
	('log_min_duration_statement', '-1'), ('log_min_duration_sample', '-1'), ('log_transaction_sample_rate', '0')) s (name, value)
	WHERE pg_catalog.lower(coalesce(pg_catalog.current_setting('` + ShowSetting + `', true), '') COLLATE pg_catalog."C") NOT IN ('on', 'true', 'yes', '1')%s`
	// Only superusers may make these settings. The sidecar's role can become one, and does so for this statement.
	superuser = `(SELECT pg_catalog.min(r.rolname::pg_catalog.text) FROM pg_catalog.pg_roles r WHERE r.rolsuper AND pg_catalog.pg_has_role(r.oid, 'MEMBER'))`
)

// keepQuiet leaves a session as it is if the server refuses: nothing depends on these settings.
func keepQuiet(ctx context.Context, conn *pgconn.PgConn) error {
	statement := fmt.Sprintf(quiet, "", "")
	if conn.ParameterStatus("is_superuser") != "on" {
		statement = fmt.Sprintf(quiet, "('role', "+superuser+"),", " AND "+superuser+" IS NOT NULL")
	}
	_, err := conn.Exec(ctx, statement).ReadAll()
	if _, refused := errors.AsType[*pgconn.PgError](err); err == nil || refused && !conn.IsClosed() {
		return nil
	}
	return fmt.Errorf("keep a session out of the server's statistics: %w", err)
}
