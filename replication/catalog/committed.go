package catalog

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/replication/entry"
	"quorate/replication/globals"
	"quorate/replication/ownname"
	"quorate/replication/pgsession"
	"quorate/tick"
)

// Committed reads roles and settings as they will be when the commits that wait for the sidecar
// have returned. Such a commit is on disk and in the commit log; only snapshots still list it as
// running. So Exporter exports a snapshot, takes these commits off its list, and Importer reads
// with it.
//
// Only a transaction that is known to have ended may be taken off the list. A reader would take
// any other for aborted, and mark its rows so for everyone.
type Committed struct {
	Exporter, Importer *pgx.Conn
	// WithoutWaiting is for a server that imports no edited snapshot: Announce sends what is visible.
	WithoutWaiting bool
	// NoteOwners has Announce record an object of each role that has none, also if it sends nothing. A
	// transaction that has overlapped a REASSIGN OWNED may have given the former owner a new object.
	NoteOwners bool

	overflow []string // the one of overflowForms that this server imports; nil until it is known
}

// waitingCommits selects the sessions of all databases that wait for the sidecar. Their commit
// is in the commit log by then. If the session has gone on since its id was read, that
// transaction has ended anyway. A prepared one waits too, and has not ended.
const waitingCommits = `SELECT a.pid, a.backend_start, a.backend_type, x.next::text::bigint + pg_catalog.age(x.next::xid) - pg_catalog.age(a.backend_xid) AS xid
	FROM pg_catalog.pg_stat_get_activity(NULL) a, pg_catalog.pg_snapshot_xmax(pg_catalog.pg_current_snapshot()) x (next)
	WHERE a.wait_event = 'SyncRep' AND a.backend_xid IS NOT NULL AND pg_catalog.current_setting('max_prepared_transactions') = '0'`

const (
	committedPoll   = 250 * time.Microsecond
	committedWithin = 2 * time.Second // from a commit's record in the WAL to its wait
)

// Waiting returns those of some transactions that wait for the sidecar, each once; nil stands for all. Their
// commits are in the WAL. It returns when each of them waits or has ended.
func (c *Committed) Waiting(ctx context.Context, xids []uint64) (waiting []uint64, err error) {
	for begun := time.Now(); ; {
		var all, running []uint64
		err := c.Exporter.QueryRow(ctx, `SELECT ARRAY(SELECT w.xid FROM (`+waitingCommits+`) w),
			ARRAY(SELECT DISTINCT x FROM pg_catalog.unnest($1::bigint[]) x WHERE NOT pg_catalog.pg_visible_in_snapshot(x::text::xid8, pg_catalog.pg_current_snapshot()))`, xids).Scan(&all, &running)
		if err != nil {
			return nil, fmt.Errorf("look for commits that wait: %w", err)
		}
		if xids == nil {
			return all, nil
		}
		if !slices.ContainsFunc(running, func(x uint64) bool { return !slices.Contains(all, x) }) {
			return running, nil
		}
		if time.Since(begun) > committedWithin {
			return nil, fmt.Errorf("of the committed transactions %v, one neither waits nor ends", running)
		}
		if err := tick.Sleep(ctx, committedPoll); err != nil {
			return nil, err
		}
	}
}

// undecided selects the sessions of all databases whose transaction may be between its commit's
// record in the WAL and its wait. There a session waits for no client, lock or timer. The
// sidecar's own commits do not wait.
const undecided = `SELECT a.pid, a.backend_start, a.backend_type, x.next::text::bigint + pg_catalog.age(x.next::xid) - pg_catalog.age(a.backend_xid) AS xid,
		a.wait_event IS NOT DISTINCT FROM 'SyncRep' AS waits
	FROM pg_catalog.pg_stat_activity a, pg_catalog.pg_snapshot_xmax(pg_catalog.pg_current_snapshot()) x (next)
	WHERE a.backend_xid IS NOT NULL AND a.backend_type NOT IN (` + serversOwn + `)
	  AND (a.wait_event IN ('ClientRead', 'PgSleep') OR a.wait_event_type = 'Lock') IS NOT TRUE
	  AND (` + ownname.Session + ` AND a.usename = session_user AND a.wait_event IS DISTINCT FROM 'SyncRep') IS NOT TRUE`

// Settle finds the commits that wait when the WAL cannot tell which there are. It returns when each
// transaction that had begun waits, has ended, or was seen before its commit. One that stays busy
// for committedWithin may be about to wait: its session is terminated, and counted in ended.
func (c *Committed) Settle(ctx context.Context) (waiting []uint64, ended int, err error) {
	var busy []uint64 // nil: all
	for begun := time.Now(); ; {
		var more []uint64
		err := c.Exporter.QueryRow(ctx, `SELECT coalesce(array_agg(u.xid) FILTER (WHERE u.waits), '{}'), coalesce(array_agg(u.xid) FILTER (WHERE NOT u.waits), '{}')
			FROM (`+undecided+`) u WHERE $1::bigint[] IS NULL OR u.xid = ANY ($1)`, busy).Scan(&more, &busy)
		if err != nil {
			return nil, ended, fmt.Errorf("look for transactions that may have committed: %w", err)
		}
		if waiting = append(waiting, more...); len(busy) == 0 {
			return waiting, ended, nil
		}
		if time.Since(begun) > 2*committedWithin {
			return nil, ended, fmt.Errorf("the transactions %v may have committed, and their sessions do not end", busy)
		}
		if time.Since(begun) > committedWithin {
			query := "SELECT u.pid FROM (" + undecided + ") u WHERE u.xid = ANY ($1::text::bigint[])"
			found, err := signal(ctx, c.Exporter, pgsession.ForRoles, query, "{"+joinXids(busy)+"}")
			if err != nil {
				return nil, ended, fmt.Errorf("end sessions that may have committed: %w", err)
			}
			ended = max(ended, len(found))
		}
		if err := tick.Sleep(ctx, time.Millisecond); err != nil {
			return nil, ended, err
		}
	}
}

// End terminates the sessions that wait with these commits, and returns when they are gone.
func (c *Committed) End(ctx context.Context, xids []uint64) error {
	for {
		query := "SELECT w.pid FROM (" + waitingCommits + ") w WHERE w.xid = ANY ($1::text::bigint[])"
		found, err := signal(ctx, c.Exporter, pgsession.ForRoles, query, "{"+joinXids(xids)+"}")
		if err != nil {
			return fmt.Errorf("end sessions that have changed roles or settings: %w", err)
		}
		if len(found) == 0 {
			_, err := c.Waiting(ctx, xids)
			return err
		}
		if err := tick.Sleep(ctx, time.Millisecond); err != nil {
			return err
		}
	}
}

func joinXids(xids []uint64) string {
	texts := make([]string, len(xids))
	for i, x := range xids {
		texts[i] = strconv.FormatUint(x, 10)
	}
	return strings.Join(texts, ",")
}

// Announce writes roles and settings to the log if they have changed since they were last sent,
// or in any case with anyway. It returns a position behind the commit that has them, which
// capture will reach; 0 if it sent nothing.
func (c *Committed) Announce(ctx context.Context, anyway bool) (at entry.LSN, err error) {
	for range announceTries {
		at, err = c.announce(ctx, anyway)
		// Another session has updated the same record, or a row of a waiting commit cannot be
		// changed before more of the WAL is flushed.
		if pg, ok := errors.AsType[*pgconn.PgError](err); !ok || !slices.Contains([]string{"40001", "55000"}, pg.Code) {
			break
		}
	}
	if err != nil {
		return 0, fmt.Errorf("send roles and settings: %w", err)
	}
	return at, nil
}

const announceTries = 20

func (c *Committed) announce(ctx context.Context, anyway bool) (at entry.LSN, err error) {
	defer c.rollBack(ctx)
	if !c.WithoutWaiting {
		if err := c.chooseForm(ctx); err != nil {
			return 0, err
		}
	}
	if _, err := c.Importer.Exec(ctx, "BEGIN ISOLATION LEVEL REPEATABLE READ; LOCK quorate.globals IN EXCLUSIVE MODE"); err != nil {
		return 0, err
	}
	if err := c.awaitSenders(ctx); err != nil {
		return 0, err
	}
	// What was sent before may have been released and not be visible yet.
	var ahead []uint64
	err = c.Exporter.QueryRow(ctx, `SELECT ARRAY(SELECT w.xid FROM (`+waitingCommits+`) w
		UNION SELECT s.xid::text::bigint FROM quorate.sent_ahead s WHERE NOT pg_catalog.pg_visible_in_snapshot(s.xid, pg_catalog.pg_current_snapshot()))`).Scan(&ahead)
	if err != nil {
		return 0, err
	}
	if c.WithoutWaiting {
		ahead = nil
	}
	if len(ahead) > 0 {
		if err := c.include(ctx, ahead); err != nil {
			return 0, err
		}
	}
	var sent bool
	b := &pgx.Batch{}
	b.Queue("SELECT quorate.announce_globals($1, $2::text::xid8[])", anyway, "{"+joinXids(ahead)+"}").QueryRow(func(row pgx.Row) error { return row.Scan(&sent) })
	if c.NoteOwners {
		b.Queue("SELECT quorate.note_owned()")
	}
	b.Queue("COMMIT")
	if err := c.Importer.SendBatch(ctx, b).Close(); err != nil || !sent {
		return 0, err
	}
	c.rollBack(ctx)
	return Nudge(ctx, c.Exporter)
}

// Nudge commits, and so flushes, a transaction that is newer than all others so far. It returns a position just
// below the end of that commit.
func Nudge(ctx context.Context, conn *pgx.Conn) (at entry.LSN, err error) {
	if err := conn.QueryRow(ctx, "SELECT pg_catalog.pg_logical_emit_message(true, $1, 'nudge')::text", entry.LocalPrefix).Scan(&at); err != nil {
		return 0, fmt.Errorf("write a bookkeeping message: %w", err)
	}
	return at, nil
}

// sendersWithin is how long a transaction may take from quorate.send_globals_again to its commit.
// All other commits wait meanwhile.
const sendersWithin = time.Second

// awaitSenders returns when no client is about to commit a state that lacks what is sent next.
// One that does not get there, because of a slow deferred trigger for example, is ended.
func (c *Committed) awaitSenders(ctx context.Context) error {
	const senders = `FROM (SELECT a.pid, a.backend_start, a.backend_type FROM pg_catalog.pg_stat_get_activity(NULL) a
		WHERE a.wait_event IS DISTINCT FROM 'SyncRep' AND a.pid IN (
			SELECT l.pid FROM pg_catalog.pg_locks l JOIN pg_catalog.pg_database d ON d.oid = l.database AND d.datname = $1 GROUP BY l.pid
			HAVING bool_or(l.relation = 'quorate.sent_with_ddl'::regclass AND l.mode = 'RowShareLock')
			   AND NOT bool_or(l.relation IS NOT DISTINCT FROM 'quorate.globals'::regclass AND NOT l.granted)) OFFSET 0) t`
	database := c.Exporter.Config().Database
	for begun := time.Now(); ; {
		var some bool
		if err := c.Exporter.QueryRow(ctx, "SELECT EXISTS (SELECT "+senders+")", database).Scan(&some); err != nil || !some {
			return err
		}
		if time.Since(begun) > sendersWithin {
			if _, err := signal(ctx, c.Exporter, pgsession.ForRoles, "SELECT t.pid "+senders, database); err != nil {
				return err
			}
		}
		if time.Since(begun) > sendersWithin+committedWithin {
			return errors.New("a transaction that has sent roles or settings does not end")
		}
		if err := tick.Sleep(ctx, time.Millisecond); err != nil {
			return err
		}
	}
}

// Changes reports whether commits that wait change what would be set back to the leader's
// State: see globals.Differs. applied is what this server applied last; nil if that is not known.
//
// A commit that only writes a replicated role again counts too. It may repeat a command that was refused
// here and is about to be set back, or one that the leader has overruled since.
func (c *Committed) Changes(ctx context.Context, waiting []uint64, applied *AppliedGlobals, withoutRoles bool) (bool, error) {
	defer c.rollBack(ctx)
	err := c.Include(ctx, waiting)
	var states [2]globals.State
	var given [2]int
	var stamps [2]map[string]int64
	for i, conn := range []*pgx.Conn{c.Exporter, c.Importer} {
		var content []byte
		if err == nil {
			content, err = globals.Export(ctx, conn)
		}
		if err == nil {
			states[i], err = globals.Decode(content)
		}
		if err == nil && !withoutRoles {
			err = conn.QueryRow(ctx, "SELECT (SELECT count(*) FROM quorate.given), jsonb_object_agg(s.name, s.stamp) FROM quorate.role_stamps() s").Scan(&given[i], &stamps[i])
		}
	}
	if err != nil {
		return false, fmt.Errorf("look whether a commit changes roles or settings: %w", err)
	}
	same := reflect.DeepEqual(states[0], states[1])
	var local []string // roles that this server had before it joined
	if applied != nil {
		leaders, _ := applied.State.Names()
		local = slices.DeleteFunc(slices.Collect(maps.Values(applied.Roles)), func(role string) bool { return slices.Contains(leaders, role) })
		states[0] = states[0].SharedWith(applied.State)
		states[1] = states[1].SharedWith(applied.State)
	}
	repeats := same && slices.ContainsFunc(states[1].Roles, func(r globals.Role) bool {
		return stamps[0][r.Name] != stamps[1][r.Name] && !r.Own && !slices.Contains(local, r.Name)
	})
	return repeats || given[1] > given[0] || globals.Differs(states[0], states[1], local, withoutRoles), nil
}

func (c *Committed) rollBack(ctx context.Context) {
	for _, conn := range []*pgx.Conn{c.Importer, c.Exporter} {
		if conn.PgConn().TxStatus() != 'I' {
			_, _ = conn.Exec(ctx, "ROLLBACK") // fails only with the connection, which its next use shows
		}
	}
}

// IsClosed reports whether one of the connections is.
func (c *Committed) IsClosed() bool { return c.Exporter.IsClosed() || c.Importer.IsClosed() }
