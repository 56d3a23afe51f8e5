package drivers

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// retry
func repeat(ctx context.Context, conn *pgx.Conn, work func(pgx.Tx) error) error {
	for {
		err := pgx.BeginFunc(ctx, conn, work)
		if server, ok := errors.AsType[*pgconn.PgError](err); !ok || server.Code != "40001" {
			return err
		}
	}
}

// end

// keepWithPgx writes rows on one connection until the test stops it.
func keepWithPgx(ctx context.Context, url string, out io.Writer) error {
	conn, err := pgx.Connect(ctx, url)
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	for row, tries, stop := 1, 0, false; !stop; row++ {
		err := repeat(ctx, conn, func(tx pgx.Tx) error {
			tries++
			if _, err := tx.Exec(ctx, "INSERT INTO unkeyed VALUES ('pgx', $1)", row); err != nil {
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
