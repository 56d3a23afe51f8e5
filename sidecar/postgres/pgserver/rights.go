package pgserver

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"quorate/replication/catalog"
	"quorate/sidecar/postgres/pgserver/purpose"
)

// SuperuserDSN returns a connection string for sessions of a superuser with the
// replicated database.
func (db *Server) SuperuserDSN() string { return db.superuserDSN }

// A database that is ajar lets only superusers in. If the role that logs in is none, it
// is made one for as long. That is recorded in a setting of the database, like the
// operator's connection limit, and taken back with the same commands that end that state.
const lentSetting = catalog.LentSetting

// lend makes the role that logs in a superuser.
func (db *Server) lend(ctx context.Context, tx pgx.Tx) error {
	var plain bool
	if db.cfg.Postgres.Superuser == "" {
		return nil
	}
	if err := tx.QueryRow(ctx, "SELECT NOT rolsuper FROM pg_roles WHERE rolname = session_user").Scan(&plain); err != nil || !plain {
		return err
	}
	return db.each(ctx, tx, "ALTER ROLE "+quoted(db.base.User)+" SUPERUSER",
		"ALTER DATABASE "+quoted(db.base.Database)+" SET "+lentSetting+" = on")
}

// takeBack undoes lend.
func (db *Server) takeBack(ctx context.Context, tx pgx.Tx) error {
	if db.cfg.Postgres.Superuser == "" {
		return nil
	}
	var lent bool
	err := tx.QueryRow(ctx, `SELECT EXISTS (SELECT FROM pg_db_role_setting s JOIN pg_database d ON d.oid = s.setdatabase, unnest(s.setconfig) c
		WHERE d.datname = $1 AND s.setrole = 0 AND c = $2 || '=on')`, db.base.Database, lentSetting).Scan(&lent)
	if err != nil || !lent {
		return err
	}
	return db.each(ctx, tx, "ALTER ROLE "+quoted(db.base.User)+" NOSUPERUSER", "ALTER DATABASE "+quoted(db.base.Database)+" RESET "+lentSetting)
}

func (db *Server) each(ctx context.Context, tx pgx.Tx, statements ...string) error {
	for _, sql := range statements {
		if _, err := tx.Exec(ctx, sql); err != nil {
			return fmt.Errorf("%s: %w", sql, err)
		}
	}
	return nil
}

// roleFor returns the role that a session takes on; empty: none.
func (db *Server) roleFor(p purpose.Purpose) string {
	if p.NeedsSuperuser() {
		return db.cfg.Postgres.Superuser
	}
	return ""
}
