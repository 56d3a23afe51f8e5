package pgserver

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"quorate/replication/pgsession"
)

// A login to a database that its owner has closed opens it in one transaction, and closes it in another. If the second
// one fails, the database stays ajar. The sidecar itself leaves a further database ajar only together with the first.

// CloseLeftAjar gives the further databases that such logins have left ajar their connection limits again, and closes
// those that their owners have closed. It reports whether a login that goes on still has one ajar.
func (db *Server) CloseLeftAjar(ctx context.Context) (inUse bool, err error) {
	err = db.withMaintenance(ctx, func(conn *pgx.Conn) error {
		return db.eachDatabase(ctx, conn, func(one *Server) error {
			if d, err := one.doorway(ctx, conn); err != nil || !one.further || !d.ajar {
				return err
			}
			return pgx.BeginTxFunc(ctx, conn, pgx.TxOptions{BeginQuery: "BEGIN; SET LOCAL lock_timeout = '200ms'"}, func(tx pgx.Tx) error {
				held, err := pgsession.TryHoldLogins(ctx, tx, one.base.Database)
				if !held {
					inUse = true
					return err
				}
				return db.closeLeftAjar(ctx, tx, one)
			})
		})
	})
	if err != nil {
		return inUse, fmt.Errorf("close the databases that a login has left open: %w", err)
	}
	return inUse, nil
}

func (db *Server) closeLeftAjar(ctx context.Context, tx pgx.Tx, one *Server) error {
	// This locks the row, so the sidecar cannot close all databases after the first was found open.
	if _, err := tx.Exec(ctx, "ALTER DATABASE "+quoted(one.base.Database)); err != nil {
		return err
	}
	if first, err := db.doorway(ctx, tx); err != nil || !first.open || first.ajar {
		return err
	}
	d, err := one.doorway(ctx, tx)
	if err != nil || !d.ajar {
		return err
	}
	return one.restore(ctx, tx, d, d.open && !d.ownerClosed) // a client may have closed it since
}
