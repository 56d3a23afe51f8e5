package values

import (
	"errors"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

// While the versions are mixed, a region stops at a command that its PostgreSQL does not have, as the manual says. Plain
// servers of both versions decide which commands these are, so that no list of ours can hide a fault of Quorate.

// errUnknownCommand stands for a command that was not run, because one of the versions refuses it.
var errUnknownCommand = errors.New("one version of PostgreSQL does not accept the command")

// plainServer returns a session of a server without Quorate, which has the functions that lie.
func (w *world) plainServer(bin string) *pgx.Conn {
	conn := postgrestest.Connect(w.t, postgrestest.StartFrom(w.t, bin, nil), "postgres")
	postgrestest.Exec(w.t, conn, liesSchema, "INSERT INTO lies.secret VALUES ('plain')")
	return conn
}

// isUnknown reports whether the version that does not lead refuses a command's form, after the try's earlier schema changes.
func (y *try) isUnknown(sql string) bool {
	conn := y.newerPlain
	if y.leader == newerRegion {
		conn = y.olderPlain
	}
	if conn == nil {
		return false
	}
	defer postgrestest.Exec(y.t, conn, "ROLLBACK")
	if _, err := conn.Exec(y.t.Context(), "BEGIN; SET LOCAL search_path = "+y.schema+", lies; "+strings.Join(y.definitions, "; ")); err != nil {
		return false // The cluster gets the command, since nothing is known against it.
	}
	_, err := conn.Exec(y.t.Context(), sql)
	pg, ok := errors.AsType[*pgconn.PgError](err)
	return ok && (strings.HasPrefix(pg.Code, "42") || pg.Code == "0A000")
}
