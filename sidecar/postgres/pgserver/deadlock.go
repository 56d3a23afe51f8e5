package pgserver

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/pgsession"
	"quorate/replication/pgversion"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/tick"
)

const (
	// deadlocksEvery is the interval between deadlock checks.
	deadlocksEvery = tick.Idle
	// deadlocksAgain is that after VACUUM was found waiting: other catalogs follow.
	deadlocksAgain = 20 * time.Millisecond
	// checkWithin bounds one check.
	checkWithin = 5 * time.Second
	// seenWithin is how long a check waits for NoteCommits, and how old that answer may be.
	seenWithin = 100 * time.Millisecond
	// deadlocksSkippedMax bounds how long checks are skipped, because only a check shows that its connection is broken.
	deadlocksSkippedMax = 5 * time.Second
)

// isUpkeep is true if a session's query is a command that writes nothing replicated, and cannot run in a transaction with others.
const isUpkeep = `query COLLATE "C" ~* '^\s*(` + pgversion.Maintenance + `|REINDEX\s*(\([^)]*\)\s*)?(SCHEMA|DATABASE|SYSTEM))\M'`

// deadlockFound defines waiting, the sessions that wait in COMMIT for the sidecar while they hold
// a lock that its walsender needs, or a session of purpose.Vetting. It reads no catalog that they could have locked.
//
// Without a walsender nobody confirms anything, and new connections, with which the sidecar
// would start one, need the system catalogs.
//
// breakOnce terminates such a session, so that nobody takes the commit for acknowledged. Commands that
// cannot run in a transaction with others have written nothing that is replicated: for them
// it cancels only the wait, and they go on with the next table. It also does that where they
// hold up another session of the sidecar, which may be one that it needs to start.
var deadlockFound = `WITH session AS MATERIALIZED (SELECT pid, application_name, backend_type, wait_event_type, wait_event, query FROM pg_stat_get_activity(NULL) t),
	stream AS MATERIALIZED (SELECT pid, wait_event_type FROM session WHERE backend_type = 'walsender' AND application_name IN ($1, $1 || ' stream')),
	blocking AS MATERIALIZED (SELECT unnest(pg_blocking_pids(pid)) AS pid FROM unnest(CASE WHEN EXISTS (SELECT FROM stream)
		THEN ARRAY(SELECT pid FROM stream WHERE wait_event_type = 'Lock'
			UNION SELECT pid FROM session WHERE wait_event_type = 'Lock' AND starts_with(application_name, $1 || ' ` + purpose.Vetting.String() + `'))
		ELSE ARRAY(SELECT pid FROM pg_lock_status() WHERE NOT granted AND locktype = 'relation' AND relation < 16384) END) pid),
	hindering AS MATERIALIZED (SELECT unnest(pg_blocking_pids(pid)) AS pid FROM session WHERE wait_event_type = 'Lock' AND split_part(application_name, ' ', 1) = $1),
	waiting AS MATERIALIZED (SELECT pid, upkeep
		FROM (SELECT pid, ` + isUpkeep + ` AS upkeep FROM session
			WHERE wait_event = 'SyncRep' AND pid IN (SELECT pid FROM blocking UNION SELECT pid FROM hindering)) w
		WHERE upkeep OR pid IN (SELECT pid FROM blocking))`

// deadlocked lists these sessions, and cancels the waits of upkeep. The signal is not in the WHERE clause, because it would
// be sent there before the join, and also hit lock holders that are still at work.
var deadlocked = deadlockFound + ` SELECT pid, upkeep, CASE WHEN upkeep THEN pg_cancel_backend(pid) END FROM waiting`

// breakOnce breaks these deadlocks. It returns the processes that it has terminated, and those whose wait it has cancelled.
func (db *Server) breakOnce(ctx context.Context, conn *pgx.Conn) (ended, freed []int, err error) {
	var pid int
	var upkeep, others bool
	rows, _ := conn.Query(ctx, deadlocked, db.app) // ForEachRow returns the error.
	_, err = pgx.ForEachRow(rows, []any{&pid, &upkeep, nil}, func() error {
		if upkeep {
			freed = append(freed, pid)
		}
		others = others || !upkeep
		return nil
	})
	if err != nil || !others {
		return nil, freed, err
	}
	found, err := pgsession.Terminate(ctx, conn.PgConn(), pgsession.Termination{Reason: pgsession.ForCatalogLock, Caution: pgsession.Always,
		Of: deadlockFound + " SELECT pid FROM waiting WHERE NOT upkeep", Args: []string{db.app}})
	for _, s := range found.Terminated() {
		ended = append(ended, s.PID)
	}
	return ended, freed, err
}

// withRescue runs a check. A lock on a catalog of the maintenance database blocks the check itself, so a slow one gets help
// from another database. While the region is in a hurry, that help is repeated: a holder may not have used up its time yet.
func (db *Server) withRescue(ctx context.Context, check func() error) error {
	checking, checked := context.WithCancel(ctx)
	rescued := make(chan error, 1)
	slow := time.AfterFunc(holdingMax, func() {
		err := db.breakFromTemplate(ctx)
		for tick.Wait(checking, deadlocksEvery) == nil {
			if db.isHurried() {
				err = db.breakFromTemplate(ctx)
			}
		}
		rescued <- err
	})
	err := check()
	checked()
	if slow.Stop() {
		return err
	}
	return errors.Join(err, <-rescued)
}

// breakFromTemplate keeps its session brief, because CREATE DATABASE waits until nobody is connected to the template.
func (db *Server) breakFromTemplate(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, checkWithin)
	defer cancel()
	conn, err := db.connectTo(ctx, "template1", purpose.Deadlocks)
	if err != nil {
		return err
	}
	defer pgsession.Close(conn)
	ended, freed, err := db.breakOnce(ctx, conn)
	db.reportBroken(ended, freed)
	if err != nil {
		return err
	}
	_, err = db.passBlockers(ctx, conn)
	return err
}

// reportBroken logs what breakOnce has done.
func (db *Server) reportBroken(ended, freed []int) {
	if len(freed) > 0 {
		db.log.Info("VACUUM or REINDEX went on before other regions had confirmed it: it had locked a table that replication needs", "pids", freed)
	}
	if len(ended) > 0 {
		db.log.Warn("terminated sessions that blocked replication: they held a lock on a system catalog, or on a composite type whose values they had stored, while waiting in COMMIT. "+
			"Their transactions are committed and will be replicated; lock catalogs with synchronous_commit = local, and create types and store values of them through the gateway", "pids", ended)
	}
}

// commitsSeen is what another session has seen of the server, not before a time.
type commitsSeen struct {
	asked   time.Time
	waiting bool
}

// NoteCommits takes the answer of a query that runs at each tick.Idle anyway: whether any session waits in
// COMMIT. If none does, there is no deadlock to look for. That query may be blocked itself, and then the check runs.
func (db *Server) NoteCommits(asked time.Time, waiting bool) {
	db.answered.Store(&asked)
	for { // only a recent answer counts, so it replaces an older one
		select {
		case db.commits <- commitsSeen{asked, waiting}:
			return
		case <-db.commits:
		}
	}
}

// Answered returns when the last query for NoteCommits began; zero if there was none.
func (db *Server) Answered() time.Time {
	if asked := db.answered.Load(); asked != nil {
		return *asked
	}
	return time.Time{}
}

// noCommitWaits reports whether NoteCommits says so at this tick.
func (db *Server) noCommitWaits(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, seenWithin)
	defer cancel()
	for earliest := time.Now().Add(-seenWithin); ; {
		select {
		case seen := <-db.commits:
			if seen.asked.After(earliest) {
				return !seen.waiting
			}
		case <-ctx.Done():
			return false
		}
	}
}

// BreakDeadlocks checks for deadlocks until ctx ends. A session that has locked a
// system catalog (LOCK, VACUUM FULL, REINDEX, CLUSTER) keeps the lock while it waits in
// COMMIT. So does one that has created a composite type, unless a gateway waits instead.
// The walsender may need that catalog to decode the commit, or the type to read a value of
// it, and then neither can continue. PostgreSQL does not detect this, because COMMIT does
// not wait for a lock. New connections to that database block as well, so the check uses a
// standing connection to another one. Activity gets its answers through the same connection.
//
// After each check it calls report with the other sessions whose locks keep commits waiting.
func (db *Server) BreakDeadlocks(ctx context.Context, report func([]Blocker)) {
	var conn *pgx.Conn
	defer func() {
		if conn != nil {
			closing, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
			defer cancel()
			conn.Close(closing)
		}
	}()
	var again time.Duration // the period of the next check
	var checked time.Time
	look := func() error {
		var staying []Blocker
		defer func() { report(staying) }()
		ctx, cancel := context.WithTimeout(ctx, checkWithin)
		defer cancel()
		quiet := again == deadlocksEvery && !checked.IsZero() && !conn.IsClosed() && !db.isHurried() && db.noCommitWaits(ctx)
		if quiet && time.Since(checked) < deadlocksSkippedMax {
			return db.readWaits(ctx, conn)
		}
		again, checked = deadlocksEvery, time.Time{}
		if conn == nil || conn.IsClosed() {
			var err error
			if conn, err = db.connectTo(ctx, maintenanceDatabase, purpose.Deadlocks); err != nil {
				return err
			}
		}
		ended, freed, err := db.breakOnce(ctx, conn)
		if db.reportBroken(ended, freed); len(freed) > 0 {
			again = deadlocksAgain
		}
		if err == nil && !quiet {
			staying, err = db.passBlockers(ctx, conn)
		}
		if err != nil {
			return err
		}
		checked = time.Now()
		return db.readWaits(ctx, conn)
	}
	told := ""
	for {
		err := db.withRescue(ctx, look)
		if ctx.Err() != nil {
			return
		}
		// A server that is down is reported by the session.
		if err != nil && fmt.Sprint(err) != told {
			told = fmt.Sprint(err)
			db.log.Debug("deadlock check failed", "err", err)
		}
		if tick.Wait(ctx, again) != nil {
			return
		}
	}
}
