//go:build ignore

// Package retry has loops that repeat a transaction after a change of leader, for you to copy into an application.
// They retry without a limit, so give them a deadline. docs/guides/connecting.md says when a repetition is safe.
//
// retry and retrySQL go on in a new session. repeat is for a session with quorate.keep_session = always, which
// stays open and gets 40001 for a lost transaction. test/tools/drivers runs the same text through failovers.
package retry

import (
	"context"
	"database/sql"
	"errors"
	"io"
	"net"
	"regexp"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
)

var again = regexp.MustCompile(`^(08...|57P0.|25006|40001)$`)

// lost reports whether the connection was lost or the leader has changed.
func lost(err error) bool {
	var server *pgconn.PgError
	var network net.Error
	return errors.As(err, &server) && again.MatchString(server.Code) || errors.As(err, &network) ||
		errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, pgconn.ErrConnClosed)
}

// retry runs work as a transaction, again if that is why it fails.
func retry(ctx context.Context, pool *pgxpool.Pool, work func(pgx.Tx) error) error {
	for {
		err := pgx.BeginFunc(ctx, pool, work)
		if err == nil || ctx.Err() != nil || !lost(err) {
			return err
		}
		time.Sleep(200 * time.Millisecond)
	}
}

// retrySQL is retry for database/sql: db is sql.Open("pgx", url).
func retrySQL(ctx context.Context, db *sql.DB, work func(*sql.Tx) error) error {
	for {
		tx, err := db.BeginTx(ctx, nil)
		if err == nil {
			if err = work(tx); err == nil {
				err = tx.Commit()
			} else {
				_ = tx.Rollback()
			}
		}
		if err == nil || ctx.Err() != nil || !lost(err) {
			return err
		}
		time.Sleep(200 * time.Millisecond)
	}
}

func repeat(ctx context.Context, conn *pgx.Conn, work func(pgx.Tx) error) error {
	for {
		err := pgx.BeginFunc(ctx, conn, work)
		if server, ok := errors.AsType[*pgconn.PgError](err); !ok || server.Code != "40001" {
			return err
		}
	}
}
