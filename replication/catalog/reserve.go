package catalog

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"quorate/replication/pgsession"
)

// A new or emptied server has no fence until it gets its copy of the database. So that it acknowledges nothing
// meanwhile, its empty database is reserved: transactions there are read-only by default, and the COMMIT of a session
// that overrides the default waits for a sidecar which confirms nothing. The settings of the database go with it when
// the copy takes its place.

// ReservedSetting is the database setting that tells a reservation from an operator's own read-only default.
const ReservedSetting = "quorate.awaits_copy"

// isReserved is a condition on the database that $1 names.
const isReserved = `EXISTS (SELECT FROM pg_db_role_setting s JOIN pg_database d ON d.oid = s.setdatabase
	WHERE d.datname = $1 AND s.setrole = 0 AND '` + ReservedSetting + `=on' = ANY (s.setconfig))`

// Reserve reserves an empty database, and ends the sessions that clients had there before. With a standby's name,
// commits in all databases of the server wait for that standby. conn leads to another database.
func Reserve(ctx context.Context, conn *pgx.Conn, database, standby string) error {
	if standby != "" {
		// Uninstall needs no record of this setting: see releaseCommits.
		if err := ensureSynchronous(ctx, conn, standby, alterSystemUnrecorded); err != nil {
			return err
		}
	}
	both := &pgx.Batch{}
	for _, setting := range []string{readOnlyDefault, ReservedSetting} {
		both.Queue("ALTER DATABASE " + pgx.Identifier{database}.Sanitize() + " SET " + setting + " = on")
	}
	if err := commitAllLocally(ctx, conn, both); err != nil {
		return fmt.Errorf("make database %s read-only: %w", database, err)
	}
	if _, err := endSessions(ctx, conn, pgsession.ForReplacement, database, "a.backend_type = 'client backend'"); err != nil {
		return fmt.Errorf("end the sessions of database %s: %w", database, err)
	}
	return nil
}

// Unreserve takes the settings of a reservation from the database of conn, if it has them.
func Unreserve(ctx context.Context, conn *pgx.Conn) error {
	database := conn.Config().Database
	var reserved bool
	if err := conn.QueryRow(ctx, "SELECT "+isReserved, database).Scan(&reserved); err != nil || !reserved {
		return err
	}
	both := &pgx.Batch{}
	for _, setting := range []string{readOnlyDefault, ReservedSetting} {
		both.Queue("ALTER DATABASE " + pgx.Identifier{database}.Sanitize() + " RESET " + setting)
	}
	if err := commitAllLocally(ctx, conn, both); err != nil {
		return fmt.Errorf("make database %s writable again: %w", database, err)
	}
	return nil
}

// EndWaitingBeside ends the clients that wait in COMMIT in the other databases of the server, if the database is
// reserved. Nothing confirms their commits, and they keep the copy from getting its replication slot.
func EndWaitingBeside(ctx context.Context, conn *pgx.Conn, database string) (ended int, err error) {
	const waits = "a.wait_event = 'SyncRep' AND a.backend_type = 'client backend'"
	var others []string
	err = conn.QueryRow(ctx, "SELECT ARRAY(SELECT DISTINCT a.datname::text FROM pg_stat_activity a WHERE a.datname <> $1 AND "+waits+" AND "+isReserved+")",
		database).Scan(&others)
	if err != nil {
		return 0, err
	}
	for _, other := range others {
		n, err := endSessions(ctx, conn, pgsession.ForUnconfirmable, other, waits)
		if ended += n; err != nil {
			return ended, err
		}
	}
	return ended, nil
}
