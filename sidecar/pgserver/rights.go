package pgserver

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/replication/catalog"
	"quorate/replication/pgsession"
)

// superuserFor lists all sessions by their purpose, and for what PostgreSQL asks for a
// superuser. Those without a reason have the rights of the role that logs in. So do the
// streams of package capture, and the one that exports the leader's image. Sessions that
// read or write all users' rows and objects (SuperuserDSN) are superusers too.
var superuserFor = map[string]string{
	"status":          "", // writes what the views show
	Proof:             "", // its COMMIT must wait
	"undo":            "", // reads commits from the replication slot
	"export":          "", // writes a message
	"decoding":        "", // writes a message
	"confirmation":    "", // writes a message
	"notifications":   "", // listens for other regions
	"transaction ids": "", // uses them up

	"control":              "open and close the fence, end superusers' sessions, ALTER SYSTEM, move sequences",
	"watchdog":             "close the fence, read all settings",
	"sequences":            "read the WAL's files and all sequences",
	"draws":                "end superusers' sessions, reset sequences",
	"position":             "see all transactions, and advance a replication origin",
	"large transactions":   "read the WAL's files, end the walsender, give all tables their brake",
	"globals":              "read password verifiers",
	Vetting:                "read the files of the WAL, write that of a snapshot, end superusers' sessions",
	Vetting + " snapshot":  "read password verifiers",
	Probing:                "read and write the server's files and catalogs, to try what PostgreSQL does not promise",
	storageSession:         "write temporary files in all tablespaces, and keep them out of the server's log",
	"logins":               "read password verifiers",
	"set-up":               "create event triggers and a publication for all tables",
	"upgrade":              "end superusers' sessions",
	"seeding":              "create event triggers and a publication for all tables",
	"databases":            "create, rename and drop databases of any owner, install Quorate there, send their images through the log",
	"level":                "send a command through the log",
	"verify":               "lock and read all tables",
	"transfer":             "see all transactions",
	"analyze":              "analyze all tables, and send their names through the log",
	"index build":          "build and drop indexes of all tables",
	"index announcements":  "see all index builds, and send their definitions through the log",
	"maintenance":          "close, rename and drop databases of any owner, read the server's files and the superuser's verifier",
	"collations":           "connect while the database admits only superusers",
	"tidying":              "drop databases of any owner",
	"deadlocks":            "end superusers' sessions",
	"guard":                "create event triggers in other databases",
	"transaction id watch": "keep its statement, which sleeps, out of the log of slow statements",
	"early commits":        "permit early commits, end superusers' sessions",
	"replication slots":    "read all publications and privileges, create a schema whose name begins with pg_",
	"recovery":             "read the progress of a replication origin",
	"doctor":               "read all settings and the state of all sessions",
}

// Probing is the purpose of the sessions that run the probes of package internals.
const Probing = "probes"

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

// as gives sessions opened with cfg the rights that their purpose needs.
func (db *Server) as(cfg *pgconn.Config, purpose string) error {
	reason, listed := superuserFor[purpose]
	if !listed {
		return fmt.Errorf("no rights are laid down for session %q", purpose)
	}
	if reason != "" {
		pgsession.As(cfg, db.cfg.Postgres.Superuser)
	}
	return nil
}
