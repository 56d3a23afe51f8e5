package pgserver

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/sidecar/postgres/pgserver/purpose"
)

// Each confirmation needs the catalogs of all replicated databases. So a lock for which a walsender or the vetting waits
// stops the commits of the whole server, although on a plain server it would stop only some statements in one database.

const (
	// queuedMax is how long a statement may keep commits waiting while it only waits for a lock itself.
	queuedMax = time.Second
	// blockedReported is how long a session may keep commits waiting before BreakDeadlocks reports it.
	blockedReported = 3 * time.Second
)

// Blocker is a client's session whose lock keeps all commits waiting.
type Blocker struct {
	Process     int
	Application string
}

// blockers lists the clients for whose locks a walsender or the vetting has waited for $2 while a COMMIT waits, with the
// length of that wait. It cancels the statements of those that have waited as long for a lock themselves: nobody can
// tell when they will get on. Like deadlocked it reads no catalog, and cancels outside the WHERE clause. It looks once
// more just before, because a statement that has got its lock may be in COMMIT by then.
var blockers = `WITH session AS MATERIALIZED (SELECT pid, application_name, backend_type, wait_event FROM pg_stat_get_activity(NULL)),
	queued AS MATERIALIZED (SELECT pid, clock_timestamp() - waitstart AS waited FROM pg_lock_status()
		WHERE NOT granted AND waitstart <= clock_timestamp() - $2::interval AND EXISTS (SELECT FROM session WHERE wait_event = 'SyncRep')),
	blocking AS MATERIALIZED (SELECT unnest(pg_blocking_pids(pid)) AS pid, waited FROM queued JOIN session USING (pid)
		WHERE backend_type = 'walsender' AND application_name IN ($1, $1 || ' ` + purpose.Stream.String() + `') OR starts_with(application_name, $1 || ' ` + purpose.Vetting.String() + `')),
	clients AS MATERIALIZED (SELECT pid, application_name, max(waited) AS waited FROM blocking JOIN session USING (pid)
		WHERE split_part(application_name, ' ', 1) <> $1 GROUP BY pid, application_name ORDER BY pid)
	SELECT pid, application_name, waited, CASE WHEN pid NOT IN (SELECT pid FROM queued) THEN false
		WHEN cardinality(pg_blocking_pids(pid)) > 0 THEN pg_cancel_backend(pid) ELSE false END FROM clients`

// passBlockers runs the query blockers, and returns the sessions that stay in the way.
func (db *Server) passBlockers(ctx context.Context, conn *pgx.Conn) (staying []Blocker, err error) {
	var b Blocker
	var waited time.Duration
	var cancelled bool
	rows, _ := conn.Query(ctx, blockers, db.app, queuedMax) // ForEachRow returns the error.
	_, err = pgx.ForEachRow(rows, []any{&b.Process, &b.Application, &waited, &cancelled}, func() error {
		if cancelled {
			db.log.Warn("cancelled a statement that kept all commits waiting: it held or awaited a lock on a system catalog, and waited for another session. Repeat it when that session has ended",
				"pid", b.Process, "application", b.Application)
		} else if waited >= blockedReported {
			staying = append(staying, b)
		}
		return nil
	})
	return staying, err
}
