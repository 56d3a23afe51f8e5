package pgserver

import (
	"context"
	"errors"
	"regexp"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"quorate/sidecar/host/fixes"
)

// The SQLSTATEs with which a server that runs refuses a login.
const (
	codeNotAuthorized = "28000"
	codeWrongPassword = "28P01"
	codeNoPrivilege   = "42501"
	codeNotAccepting  = "55000"
)

// LoginRefusal returns the error with which the server refuses the sidecar's password, address or rights, or the maintenance
// database. It returns nil if the server lets the sidecar in, or does not get as far as that question.
func (db *Server) LoginRefusal(ctx context.Context) *pgconn.PgError {
	if err := db.login(ctx); locksOut(err) {
		pg, _ := errors.AsType[*pgconn.PgError](err)
		return pg
	}
	return nil
}

// locksOut reports whether the error of a login to the maintenance database is such a refusal.
func locksOut(err error) bool {
	return IsCode(err, codeNotAuthorized) || IsCode(err, codeWrongPassword) || IsCode(err, codeNoPrivilege) || IsCode(err, codeNotAccepting)
}

// LocalCommand returns a psql command that runs a statement without quotes in one server, while its sidecar is not
// connected. Without the two settings the statement would be refused, or would wait for the sidecar.
func LocalCommand(database, statement string) string {
	return "psql -d " + database + " -c 'SET default_transaction_read_only = off' -c 'SET synchronous_commit = local' -c '" + statement + "'"
}

// namesMaintenance matches a message in any language that quotes the name of that database.
var namesMaintenance = regexp.MustCompile(`["«»„“「][ \x{A0}]?` + maintenanceDatabase + `[ \x{A0}]?["«»“”」]`)

// LockoutFix returns what an operator does about a server that refuses the sidecar's login, and "" for any other error.
func LockoutFix(err error) string {
	pg, ok := errors.AsType[*pgconn.PgError](err)
	switch {
	case !ok:
		return ""
	case pg.Code == codeNotAccepting && namesMaintenance.MatchString(pg.Message):
		return LocalCommand("template1", "ALTER DATABASE "+maintenanceDatabase+" ALLOW_CONNECTIONS true")
	case pg.Code == codeWrongPassword:
		return fixes.CorrectDSN.Text() + " # unless PostgreSQL's log says that the password has expired: then extend the role's VALID UNTIL"
	case pg.Code != codeNotAuthorized:
		return ""
	case strings.Contains(pg.Message, "pg_hba.conf"):
		return fixes.ReloadServer.Text() + " # after you have admitted the role of postgres.dsn to all databases in pg_hba.conf"
	case strings.Contains(pg.Message, "does not exist"):
		return "CREATE ROLE NAME SUPERUSER LOGIN PASSWORD 'PASSWORD'; -- as in postgres.dsn in /etc/quorate/region.yaml"
	case strings.Contains(pg.Message, "not permitted to log in"):
		return LocalCommand(maintenanceDatabase, "ALTER ROLE NAME LOGIN") + " # with the role of postgres.dsn"
	case pg.Routine == "InitializeSessionUserId": // one of these two, in another language
		return LocalCommand(maintenanceDatabase, "ALTER ROLE NAME LOGIN") + " # with the role of postgres.dsn; create that role if it does not exist"
	}
	return fixes.CorrectDSN.Text()
}
