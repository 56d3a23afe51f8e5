package drivers

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"regexp"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
)

// retry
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

// end

// doubtWithPgx writes rows until the error of one names the transaction.
func doubtWithPgx(ctx context.Context, url string, out io.Writer) error {
	pool, err := pgxpool.New(ctx, url)
	if err != nil {
		return err
	}
	defer pool.Close()
	for row := 1; ctx.Err() == nil; row++ {
		_, err := pool.Exec(ctx, "INSERT INTO doubted VALUES ('pgx', $1)", row)
		var server *pgconn.PgError
		switch {
		case errors.As(err, &server) && server.Code == "08007":
			fmt.Fprintln(out, row, server.Detail)
			return nil
		case err != nil:
			time.Sleep(200 * time.Millisecond)
		}
	}
	return ctx.Err()
}

// driveWithPgx writes rows until it is told to stop.
func driveWithPgx(ctx context.Context, url string, out io.Writer) error {
	pool, err := pgxpool.New(ctx, url)
	if err != nil {
		return err
	}
	defer pool.Close()
	for row, tries, stop := 1, 0, false; !stop; row++ {
		err := retry(ctx, pool, func(tx pgx.Tx) error {
			tries++
			if _, err := tx.Exec(ctx, "INSERT INTO driven VALUES ('pgx', $1) ON CONFLICT DO NOTHING", row); err != nil {
				return err
			}
			return tx.QueryRow(ctx, "SELECT EXISTS (SELECT FROM stop)").Scan(&stop)
		})
		if err != nil {
			return err
		}
		fmt.Fprintln(out, row, tries)
	}
	return nil
}
