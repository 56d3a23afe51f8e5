package catalog

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/globals"
	"quorate/replication/ownname"
	"quorate/replication/pgsession"
	"quorate/replication/sqltext"
	"quorate/tick"
)

// serversOwn are the types of processes that write no user data, or end with the
// session they work for. All other types work for users: a background worker has the
// type that its extension gives it, such as pg_cron.
const serversOwn = `'walsender', 'autovacuum worker', 'parallel worker', 'slotsync worker'`

// cron is the type of pg_cron's scheduler. PostgreSQL does not start it again once it was
// terminated, so it gets no signal. It counts only while it writes. The fence makes its next
// write fail, and after an error it is started again.
const cron = `'pg_cron launcher'`

// candidates begins a query for the sessions of database $1 that are not the sidecar's. A condition
// follows. waits: for synchronous replication, with a commit that others may have to be kept from seeing. parting: if
// the session has noticed its signal, it only waits to drop its temporary objects.
const candidates = `
		SELECT a.pid, a.backend_start, a.backend_type, ` + dropsTemporary + ` OR ` + blockedInTemporary + ` AS parting,
		       a.wait_event IS NOT DISTINCT FROM 'SyncRep' AND NOT (` + dropsTemporary + ` AND ` + isIdle + `) AS waits
		  FROM pg_stat_activity a
		 WHERE a.datname = $1 AND a.pid <> pg_backend_pid()
		   AND a.backend_type NOT IN (` + serversOwn + `) AND (a.backend_type <> ` + cron + ` OR a.backend_xid IS NOT NULL)
		   AND NOT (` + ownname.Session + ` AND a.usename = session_user) AND `

// isGone is a condition on t, one of the candidates: it runs nothing more, and holds no lock on what is replicated.
const isGone = `CASE WHEN t.parting THEN ` + hasNoticedSignal + ` ELSE false END`

// endSessions terminates the sessions of a database that match the condition which,
// repeatedly until none is left. If one of them waits for synchronous replication, all
// other sessions of the database are terminated first. It does not wait for a session that isGone.
//
// Background workers of some extensions ignore signals while they wait for synchronous
// replication. If sessions are left after stuckAfter, each function in stuck is called.
func endSessions(ctx context.Context, conn *pgx.Conn, why pgsession.Reason, database, which string, stuck ...func() error) (int, error) {
	query := `WITH chosen AS (` + candidates + which + `),
		everybody AS (` + candidates + `EXISTS (SELECT FROM chosen t WHERE t.waits AND NOT (t.parting AND ` + isSignalled + `))),
		to_end AS (SELECT * FROM (SELECT * FROM chosen UNION SELECT * FROM everybody) t WHERE NOT ` + isGone + `)
		SELECT t.pid FROM to_end t WHERE NOT t.waits OR NOT EXISTS (SELECT FROM to_end o WHERE NOT o.waits)`
	ended := map[string]bool{}
	for begun := time.Now(); ; {
		found, err := signal(ctx, conn, why, query, database, pgsession.Signalled().Array())
		for _, session := range found {
			ended[session] = true
		}
		if err != nil || len(found) == 0 {
			return len(ended), err
		}
		if time.Since(begun) > stuckAfter {
			for _, f := range stuck {
				if err := f(); err != nil {
					return len(ended), err
				}
			}
			begun = time.Now()
		}
		if err := tick.Sleep(ctx, 5*time.Millisecond); err != nil {
			return len(ended), err
		}
	}
}

const stuckAfter = time.Second

// ErrReleased: commits did not wait for synchronous replication for a moment, so it must be
// proved again that they do.
var ErrReleased = errors.New("a background worker that waited in COMMIT had to be released")

// releaseWaiters ends the wait for synchronous replication if all that is left in a database
// are background workers in it, and returns ErrReleased. The caller has closed the database to
// new connections. A client must never be released, however late its session notices that it
// was terminated: its COMMIT could return, and the other regions lack it.
func releaseWaiters(ctx context.Context, conn *pgx.Conn, database string) error {
	const left = "SELECT coalesce(bool_and(waits AND backend_type <> 'client backend'), false) FROM (" + candidates + everyClient + ") t WHERE NOT " + isGone
	var names string
	var waiting, starting bool
	if err := conn.QueryRow(ctx, "SELECT EXISTS (SELECT"+entering+")", database).Scan(&starting); err != nil || starting {
		return err
	}
	const noClientWaits = "NOT EXISTS (SELECT FROM pg_stat_activity a, LATERAL (SELECT a.pid, a.backend_start) t" +
		" WHERE wait_event = 'SyncRep' AND backend_type = 'client backend' AND datid IN (" + globals.FurtherOIDs + ")" +
		" AND CASE WHEN " + dropsTemporary + " THEN NOT (" + isIdle + " OR " + hasNoticedSignal + ") ELSE true END)"
	terminated := []string(pgsession.Signalled())
	err := conn.QueryRow(ctx, "SELECT current_setting('synchronous_standby_names'), ("+left+") AND "+noClientWaits, database, terminated).Scan(&names, &waiting)
	if err != nil || !waiting {
		return err
	}
	err = releaseCommits(ctx, conn)
	for waiting && err == nil {
		if err = tick.Sleep(ctx, 5*time.Millisecond); err == nil {
			err = conn.QueryRow(ctx, left, database, terminated).Scan(&waiting)
		}
	}
	again, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
	defer cancel()
	_, failed := conn.Exec(again, "ALTER SYSTEM SET synchronous_standby_names = "+sqltext.Literal(names))
	if failed == nil {
		failed = reload(again, conn)
	}
	return errors.Join(ErrReleased, err, failed)
}

// EndWaiting terminates the clients of all databases whose COMMIT waits, after the other sessions of those databases.
func EndWaiting(ctx context.Context, conn *pgx.Conn) error {
	const waits = "a.wait_event = 'SyncRep'"
	var databases []string
	err := conn.QueryRow(ctx, "SELECT ARRAY(SELECT DISTINCT a.datname::text FROM pg_stat_activity a WHERE a.backend_type = 'client backend' AND "+waits+")").Scan(&databases)
	for _, database := range databases {
		if err == nil {
			_, err = endSessions(ctx, conn, pgsession.ForUnconfirmable, database, "a.backend_type = 'client backend' AND "+waits)
		}
	}
	if err != nil {
		return fmt.Errorf("end the sessions that wait in COMMIT: %w", err)
	}
	return nil
}

// SignalAll terminates all sessions of a database to which conn is not connected, those of
// the sidecar too. It does not wait for their end, and may be called again.
func SignalAll(ctx context.Context, conn *pgx.Conn, database string) error {
	_, err := pgsession.Terminate(ctx, conn.PgConn(), pgsession.Termination{Reason: pgsession.ForReplacement,
		Of: "SELECT pid FROM pg_stat_activity WHERE datname = $1", Args: []string{database}})
	return err
}

// signal terminates the sessions whose pid a query selects, except pg_cron's scheduler. It returns all that it found.
func signal(ctx context.Context, conn *pgx.Conn, why pgsession.Reason, query string, args ...string) (found []string, err error) {
	sessions, err := pgsession.Terminate(ctx, conn.PgConn(), pgsession.Termination{Reason: why, Of: query, Args: args, Spare: "t.backend_type = " + cron})
	return sessions.Names(), err
}
