package pgserver

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/pgsession"
	"quorate/sidecar/postgres/pgserver/purpose"
)

// Each confirmation needs the catalogs of all replicated databases. So a lock for which a walsender or the vetting waits
// stops the commits of the whole server, although on a plain server it would stop only some statements in one database.

const (
	// queuedMax is how long a statement may keep commits waiting while it only waits for a lock itself.
	queuedMax = time.Second
	// holdingMax is how long one may that has its lock. With the period of the check, it gives way within three seconds.
	holdingMax = 2 * time.Second
	// blockedReported is how long a process that is no client's may keep commits waiting before BreakDeadlocks reports it.
	blockedReported = 3 * time.Second
)

// Blocker is a process whose lock keeps all commits waiting.
type Blocker struct {
	Process     int
	Application string
}

// bystanders are the purposes that no change of role waits for, so that no client has to give way to them.
var bystanders = fmt.Sprintf("%s,%s,%s,%s,%s,%s", purpose.Probes, purpose.Doctor, purpose.Console, purpose.Verify, purpose.Analyze, purpose.Tidying)

// blockersFound defines others, the processes for whose locks the sidecar has waited for $2, with the length of that wait. While a COMMIT
// waits, that concerns each lock of a walsender or the vetting, and the catalogs for the sessions that the vetting borrows in
// further databases, or each of their locks while the vetting waits ($4).
// During a change of role or a slow login ($3) it concerns the catalogs for all of the sidecar's sessions but the bystanders, and for logins, which have no name yet.
//
// Those that have waited as long for a lock themselves are stuck: nobody can tell when they will get on. Like deadlockFound,
// this reads no catalog.
var blockersFound = `WITH session AS MATERIALIZED (SELECT pid, ` + pgsession.Name + ` AS name, application_name, backend_type, wait_event, datid, query FROM pg_stat_get_activity(NULL) t),
	queued AS MATERIALIZED (SELECT pid, clock_timestamp() - waitstart AS waited, locktype = 'relation' AND relation < 16384 AS catalog FROM pg_lock_status()
		WHERE NOT granted AND waitstart <= clock_timestamp() - $2::interval AND ($3::bool OR EXISTS (SELECT FROM session WHERE wait_event = 'SyncRep'))),
	blocking AS MATERIALIZED (SELECT unnest(pg_blocking_pids(pid)) AS pid, waited FROM queued LEFT JOIN session USING (pid)
		WHERE backend_type = 'walsender' AND application_name IN ($1, $1 || ' ` + purpose.Stream.String() + `') OR starts_with(application_name, $1 || ' ` + purpose.Vetting.String() + `')
			OR (catalog OR $4::bool) AND application_name IN ($1 || ' ` + purpose.Sequences.String() + `', $1 || ' ` + purpose.Upkeep.String() + `')
			OR catalog AND $3 AND datid IS NULL
			OR catalog AND $3 AND split_part(application_name, ' ', 1) = $1 AND split_part(application_name, ' ', 2) <> ALL ('{` + bystanders + `}')),
	others AS MATERIALIZED (SELECT pid, name, application_name, backend_type = 'client backend' AS client, ` + isUpkeep + ` AS upkeep,
			pid IN (SELECT pid FROM queued) AS stuck, max(waited) AS waited FROM blocking JOIN session USING (pid)
		WHERE split_part(application_name, ' ', 1) <> $1 GROUP BY 1, 2, 3, 4, 5 ORDER BY pid)`

// blockers lists these processes. One may be in COMMIT by the time a signal arrives, and a cancelled wait there reports success
// without a majority. So the query cancels a stuck statement only if it is upkeep, or no client's. It does so outside the WHERE clause.
var blockers = blockersFound + `
	SELECT pid, name, application_name, client, stuck, waited, CASE WHEN NOT stuck OR client AND upkeep IS NOT TRUE THEN false
		WHEN cardinality(pg_blocking_pids(pid)) > 0 THEN pg_cancel_backend(pid) ELSE false END FROM others`

// blocking is a row of blockers.
type blocking struct {
	Blocker
	name                     string // see pgsession.Name
	client, stuck, signalled bool
	waited                   time.Duration
}

// findBlockers runs the query blockers.
func (db *Server) findBlockers(ctx context.Context, conn *pgx.Conn) ([]blocking, error) {
	rows, _ := conn.Query(ctx, blockers, db.app, queuedMax, db.isHurried(), db.vettingWaits()) // CollectRows returns the error.
	return pgx.CollectRows(rows, func(row pgx.CollectableRow) (b blocking, err error) {
		err = row.Scan(&b.Process, &b.name, &b.Application, &b.client, &b.stuck, &b.waited, &b.signalled)
		return b, err
	})
}

// passBlockers has clients give way, and returns the processes that stay in the way.
func (db *Server) passBlockers(ctx context.Context, conn *pgx.Conn) (staying []Blocker, err error) {
	found, err := db.findBlockers(ctx, conn)
	var holders pgsession.Names
	for _, b := range found {
		switch {
		case b.signalled:
			db.log.Warn("cancelled a statement that kept all commits waiting: it held or awaited a lock on a system catalog, and waited for another session. Repeat it when that session has ended",
				"pid", b.Process, "application", b.Application)
		case b.client && (b.stuck || b.waited >= holdingMax):
			holders = append(holders, b.name)
		}
		if !b.signalled && b.waited >= blockedReported {
			staying = append(staying, b.Blocker)
		}
	}
	if len(holders) == 0 {
		return staying, err
	}
	ended, err := pgsession.Terminate(ctx, conn.PgConn(), pgsession.Termination{Reason: pgsession.ForCatalogLock, Caution: pgsession.Always,
		Of:   blockersFound + " SELECT pid FROM others WHERE name = ANY ($5::text[])",
		Args: []string{db.app, fmt.Sprint(queuedMax.Milliseconds(), " ms"), fmt.Sprint(db.isHurried()), fmt.Sprint(db.vettingWaits()), holders.Array()}})
	for _, s := range ended.Terminated() {
		db.log.Warn("terminated a session whose lock on a system catalog kept all commits or a change of leader waiting: repeat its work when no client commits",
			"pid", s.PID, "application", s.Application)
	}
	return staying, err
}

// Urgency tells BreakDeadlocks what the region waits for.
type Urgency interface {
	ChangesRole() bool
	VetsFor(time.Duration) bool
}

// HurryFor has BreakDeadlocks clear the way for more of the sidecar's sessions while a change of role or the vetting waits.
func (db *Server) HurryFor(u Urgency) { db.urgency.Store(&u) }

func (db *Server) isHurried() bool {
	u := db.urgency.Load()
	return db.slowLogins.Load() > 0 || u != nil && (*u).ChangesRole()
}

// watchLogin has BreakDeadlocks clear the way if a step of a login is slow, until done is called. These steps need the
// catalogs of database postgres, so a lock there keeps clients out of all databases, and the leader would count as stalled.
func (db *Server) watchLogin() (done func()) {
	slow := time.AfterFunc(queuedMax, func() { db.slowLogins.Add(1) })
	return func() {
		if !slow.Stop() {
			db.slowLogins.Add(-1)
		}
	}
}

func (db *Server) vettingWaits() bool {
	u := db.urgency.Load()
	return u != nil && (*u).VetsFor(queuedMax)
}
