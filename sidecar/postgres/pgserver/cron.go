package pgserver

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/globals"
	"quorate/replication/pgsession"
	"quorate/sidecar/postgres/pgserver/purpose"
)

// cronWithin is how long pg_cron's scheduler may take to fail. It looks once a second.
const cronWithin = 5 * time.Second

// failCron ends pg_cron's scheduler in a database that is being replaced. PostgreSQL starts
// it again after an error, but not after it was terminated, and then no job would run here
// until a restart of the server. So it is made to look for a table that it does not find.
func (db *Server) failCron(ctx context.Context) error {
	var database string
	runs := func() (is bool, err error) {
		err = db.withMaintenance(ctx, func(conn *pgx.Conn) error {
			return conn.QueryRow(ctx, `SELECT coalesce(min(datname::text), '') FROM pg_stat_activity
				WHERE (datname = $1 OR datid IN (`+globals.FurtherOIDs+`)) AND backend_type = 'pg_cron launcher'`, db.base.Database).Scan(&database)
		})
		return database != "", err
	}
	if is, err := runs(); err != nil || !is {
		return err
	}
	if _, err := db.OpenForSession(ctx); err != nil {
		return err
	}
	conn, err := db.connectTo(ctx, database, purpose.Seeding)
	if err != nil {
		return err
	}
	defer pgsession.Close(conn)
	for _, sql := range []string{
		"UPDATE pg_class SET relname = 'quorate_job' WHERE oid = to_regclass('cron.job')",
		`INSERT INTO pg_extension SELECT pg_nextoid('pg_extension', 'oid', 'pg_extension_oid_index'), 'pg_cron', 10, 'pg_catalog'::regnamespace, false, ''
			WHERE NOT EXISTS (SELECT FROM pg_extension WHERE extname = 'pg_cron')`,
		"SELECT pg_reload_conf()", // has it read its jobs
	} {
		if _, err := conn.Exec(ctx, sql); err != nil {
			return fmt.Errorf("end the scheduler of pg_cron: %w", err)
		}
	}
	for begun := time.Now(); time.Since(begun) < cronWithin; time.Sleep(20 * time.Millisecond) {
		if is, err := runs(); err != nil || !is {
			return err
		}
	}
	db.log.Warn("pg_cron's scheduler had to be terminated: restart PostgreSQL, or no job will run here")
	return nil
}
