package pgsession

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5/pgconn"

	"quorate/replication/pgversion"
)

// DisableTimeouts turns the server's timeouts off for sessions opened with cfg, including
// replication. Limiting the wait for a lock is up to the caller.
func DisableTimeouts(cfg *pgconn.Config) {
	for _, name := range []string{"statement_timeout", "idle_in_transaction_session_timeout", "idle_session_timeout"} {
		cfg.RuntimeParams[name] = "0"
	}
	// A server refuses a connection that sets an unknown setting, so set them
	// afterwards.
	cfg.AfterConnect = func(ctx context.Context, conn *pgconn.PgConn) error {
		if pgversion.Major(conn.ParameterStatus("server_version")) < 17 {
			return nil
		}
		if _, err := conn.Exec(ctx, "SET transaction_timeout = 0").ReadAll(); err != nil {
			return fmt.Errorf("turn off transaction_timeout: %w", err)
		}
		return nil
	}
}
