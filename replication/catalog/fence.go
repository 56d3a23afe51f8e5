package catalog

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/replication/pgsession"
	"quorate/replication/sqltext"
	"quorate/tick"
)

// ErrStaleBallot: the fence was opened or closed by a newer ballot, which remains in
// effect.
var ErrStaleBallot = errors.New("a newer leadership has changed the fence")

// fenceLockTimeout bounds each attempt at closing, because new writers queue behind it.
const fenceLockTimeout = 100 * time.Millisecond

// IsLocked reports whether an error says that a lock could not be had in time.
func IsLocked(err error) bool {
	var pg *pgconn.PgError
	return errors.As(err, &pg) && pg.Code == "55P03"
}

// FenceState is what the database records about a shard's fence.
type FenceState struct {
	Counter, Replica int64 // the newest ballot that changed it; 0, 0 if none ever did
	Open             bool  // opened by that ballot, and the server has not restarted since
}

// ReadFence returns the state of a shard's fence.
func ReadFence(ctx context.Context, conn *pgx.Conn, shard string) (FenceState, error) {
	var s FenceState
	err := conn.QueryRow(ctx, `
		SELECT coalesce(max(b.counter), 0), coalesce(max(b.replica), 0),
		       EXISTS (SELECT FROM quorate.open o WHERE o.shard = $1 AND o.postmaster_start = pg_postmaster_start_time())
		  FROM quorate.fence_ballot b WHERE b.shard = $1`, shard).Scan(&s.Counter, &s.Replica, &s.Open)
	if err != nil {
		return FenceState{}, fmt.Errorf("read the fence of shard %s: %w", shard, err)
	}
	return s, nil
}

// OpenFence allows this server's sessions to write to the shard, from their next
// snapshot on. It returns ErrStaleBallot if a newer ballot has changed the fence. If
// this ballot has opened it already, nothing happens. After an error the fence is as it
// was, or conn is closed.
//
// Do not call OpenFence and CloseFence for the same ballot at the same time. If the
// fence is open for an older ballot, OpenFence terminates sessions that block the lock
// it needs because a long transaction of theirs has read quorate.open, such as a
// pg_dump of everything.
func OpenFence(ctx context.Context, conn *pgx.Conn, shard string, counter, replica int64) error {
	return openFence(ctx, conn, movement("open_fence", shard, counter, replica), shard, counter, replica)
}

func openFence(ctx context.Context, conn *pgx.Conn, statement, shard string, counter, replica int64) error {
	fail := func(err error) error {
		return fmt.Errorf("open the fence of shard %s at ballot %d.%d: %w", shard, counter, replica, err)
	}
	for {
		moved, err := moveFence(ctx, conn, statement)
		switch {
		case err == nil && !moved:
			return fail(ErrStaleBallot)
		case err == nil:
			if err := completeOpening(ctx, conn, "SELECT quorate.note_opened(); "+wantSnapshotAgain, "UPDATE quorate.open SET counter = counter WHERE false"); err != nil {
				return fail(err)
			}
			return nil
		case !IsLocked(err):
			return fail(err)
		}
		if _, err := endSessions(ctx, conn, pgsession.ForFence, conn.Config().Database, holdersOfFence); err != nil {
			return fail(err)
		}
	}
}

// completeWithin bounds completeOpening, which ctx does not.
const completeWithin = 5 * time.Second

// completeOpening follows the commit of an opening, also if ctx has ended: clients write already. It runs the statement
// note, unless that is empty. Then it proves that a write passes as a client's would, in a transaction that it rolls back.
// If it fails, it closes conn.
func completeOpening(ctx context.Context, conn *pgx.Conn, note, write string) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), completeWithin)
	defer cancel()
	sql := "BEGIN READ WRITE; " + write + "; ROLLBACK"
	if note != "" {
		sql = "BEGIN READ WRITE; " + note + "; COMMIT; " + sql
	}
	if _, err := conn.PgConn().Exec(ctx, sql).ReadAll(); err != nil {
		conn.Close(ctx)
		return fmt.Errorf("try a write: %w", err)
	}
	return nil
}

// movement returns the statement that opens or closes a fence; it returns a row if it
// did.
func movement(function, shard string, counter, replica int64) string {
	return fmt.Sprintf("SELECT WHERE quorate.%s(%s, %d, %d)", function, sqltext.Literal(shard), counter, replica)
}

// moveFence runs such a statement in a transaction of its own, and reports whether it
// returned a row. All of it is one message, because writers wait meanwhile.
func moveFence(ctx context.Context, conn *pgx.Conn, statement string) (moved bool, err error) {
	return moveFenceWithin(ctx, conn, statement, fenceLockTimeout)
}

func moveFenceWithin(ctx context.Context, conn *pgx.Conn, statement string, lock time.Duration) (moved bool, err error) {
	settings := fmt.Sprintf("SET LOCAL synchronous_commit = local; SET TRANSACTION READ WRITE; SET LOCAL lock_timeout = '%dms'; ", lock.Milliseconds())
	results, err := conn.PgConn().Exec(ctx, settings+statement).ReadAll()
	if err != nil {
		return false, err
	}
	return len(results[len(results)-1].Rows) == 1, nil
}

// CloseFence makes this server refuse writes to the shard. When it returns nil, every
// transaction that passed the fence or holds row locks has ended: by itself within
// wait, or else because its session was terminated. If a newer ballot has changed the
// fence, it returns ErrStaleBallot and does nothing.
//
// It terminates neither walsenders nor the sidecar's own sessions (ApplicationName,
// same role as conn), nor those that TerminateWriters spares. Terminating a session that waits for synchronous replication
// makes its transaction visible. In that case all clients are terminated, readers
// first, as by TerminateClients.
func CloseFence(ctx context.Context, conn *pgx.Conn, shard string, counter, replica int64, wait time.Duration, spared ...uint32) error {
	fail := func(err error) error {
		return fmt.Errorf("close the fence of shard %s at ballot %d.%d: %w", shard, counter, replica, err)
	}
	patience := time.Now().Add(wait)
	for {
		moved, err := moveFence(ctx, conn, movement("close_fence", shard, counter, replica))
		if err == nil && !moved {
			return fail(ErrStaleBallot)
		}
		if err == nil {
			break
		}
		if !IsLocked(err) {
			return fail(err)
		}
		if time.Now().Before(patience) {
			// Sessions that queued behind this attempt go first.
			if err := tick.Sleep(ctx, fenceLockTimeout/2); err != nil {
				return fail(err)
			}
			continue
		}
		if _, err := endSessions(ctx, conn, pgsession.ForFence, conn.Config().Database, holdersOfFence); err != nil {
			return fail(err)
		}
	}
	if _, err := TerminateWriters(ctx, conn, spared...); err != nil {
		return fail(err)
	}
	return nil
}

// CloseAllFences closes the fences of all shards, whatever ballots have opened them. It terminates all clients
// of the database if any is in the way.
func CloseAllFences(ctx context.Context, conn *pgx.Conn) error {
	var tables string
	err := conn.QueryRow(ctx, `SELECT concat_ws(', ', 'quorate.open', string_agg(to_regclass(format('quorate.gate_%s', s.number))::text, ', ')) FROM quorate.shard s`).Scan(&tables)
	for err == nil {
		if _, err = moveFence(ctx, conn, "TRUNCATE "+tables+" RESTART IDENTITY"); !IsLocked(err) {
			break
		}
		err = TerminateClientsOf(ctx, conn, []string{conn.Config().Database})
	}
	if err != nil {
		return fmt.Errorf("close all fences: %w", err)
	}
	return nil
}

// Which sessions to terminate: each is a condition on a, a row of pg_stat_activity that
// is not the sidecar's. The first two are for sessions of conn's own database.
//
// Moving the fence locks its table and all sequences that the table owns.
const holdersOfFence = `EXISTS (SELECT FROM pg_locks l WHERE l.pid = a.pid AND l.granted
	AND l.relation = ANY (to_regclass('quorate.open')::oid || ARRAY(SELECT d.objid FROM pg_depend d
		WHERE d.refclassid = 'pg_class'::regclass AND d.refobjid = to_regclass('quorate.open') AND d.classid = 'pg_class'::regclass AND d.deptype = 'a'))
	AND l.database = (SELECT oid FROM pg_database WHERE datname = current_database()))`

// holdersOf are the sessions that have looked into a table and keep their lock on it.
func holdersOf(table string) string {
	return fmt.Sprintf(`EXISTS (SELECT FROM pg_locks l WHERE l.pid = a.pid AND l.granted
		AND l.relation = to_regclass('%s') AND l.database = (SELECT oid FROM pg_database WHERE datname = current_database()))`, table)
}

const (
	writers = `(a.backend_xid IS NOT NULL OR a.state LIKE 'idle in transaction%' AND EXISTS (SELECT FROM pg_locks l WHERE l.pid = a.pid AND l.granted
		AND l.locktype IN ('relation', 'tuple') AND l.mode NOT IN ('AccessShareLock', 'ShareUpdateExclusiveLock', 'SIReadLock')
		AND l.database = (SELECT oid FROM pg_database WHERE datname = current_database())))`
	everyClient = `true`
)

// TerminateWriters terminates every session of this database that has a transaction id
// or holds a writer's locks, and returns their number once they are gone. It assumes a
// closed fence: an active session without a transaction id is just being refused, and
// should receive that error. spared are the groups of shards whose writers go on: see
// writersBeside.
func TerminateWriters(ctx context.Context, conn *pgx.Conn, spared ...uint32) (int, error) {
	which := writers
	if len(spared) > 0 {
		var err error
		if which, err = writersBeside(ctx, conn, spared); err != nil || which == "" {
			return 0, err
		}
	}
	n, err := endSessions(ctx, conn, pgsession.ForFence, conn.Config().Database, which)
	if err != nil {
		return n, fmt.Errorf("terminate the writing sessions: %w", err)
	}
	return n, nil
}

// TerminateClients terminates every client session of a database of conn's server
// except the sidecar's, and returns their number once they are gone. Sessions that wait
// for synchronous replication go last, so that no other client sees their rows. The
// caller has closed the database to new connections before; TerminateClients also waits
// for those that were accepted earlier and are still starting. See also ErrReleased.
func TerminateClients(ctx context.Context, conn *pgx.Conn, database string) (int, error) {
	fail := func(err error) error { return fmt.Errorf("terminate the client sessions: %w", err) }
	var starting []int32 // nil: all that are starting
	for ended := 0; ; {
		err := conn.QueryRow(ctx, "SELECT coalesce(array_agg(pid), '{}')"+entering+" AND ($2::int[] IS NULL OR pid = ANY ($2))", database, starting).Scan(&starting)
		if err != nil {
			return ended, fail(err)
		}
		n, err := endSessions(ctx, conn, pgsession.ForClosedDatabase, database, everyClient, func() error { return releaseWaiters(ctx, conn, database) })
		ended += n
		if err != nil {
			return ended, fail(err)
		}
		if len(starting) == 0 {
			return ended, nil
		}
		if err := tick.Sleep(ctx, time.Millisecond); err != nil {
			return ended, fail(err)
		}
	}
}

// TerminateClientsOf is TerminateClients for several databases. Commits that wait become visible only in their own
// database, so one database can follow the other.
func TerminateClientsOf(ctx context.Context, conn *pgx.Conn, databases []string) error {
	var released error
	for _, name := range databases {
		if _, err := TerminateClients(ctx, conn, name); errors.Is(err, ErrReleased) {
			released = err
		} else if err != nil {
			return err
		}
	}
	return released
}

// entering ends a query for the sessions that are starting in database $1. pg_stat_activity
// does not show them yet, but they hold this lock until it does. If the database is closed to
// new connections, these hold it too, for as long as it takes to refuse them.
const entering = ` FROM pg_locks WHERE locktype = 'object' AND mode = 'RowExclusiveLock' AND granted
	AND classid = 'pg_database'::regclass AND objid = (SELECT oid FROM pg_database WHERE datname = $1)`

// enteredLocks is the class of the locks by which quorate.enter marks transactions.
const enteredLocks = 1903521650
