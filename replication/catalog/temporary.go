package catalog

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/replication/pgsession"
	"quorate/replication/sqltext"
)

// A session that ends drops its temporary objects in a last transaction. That commit waits for the sidecar like any
// other, but no signal ends the wait, because the process is exiting already. So nobody may wait for the end of such a
// session while nothing is confirmed.

// dropsTemporary is a condition on a, a row of pg_stat_activity: the session waits in a commit with the locks of such a
// last one. That has locked a schema exclusively, and each relation that it has touched. Most replicated commits also
// have a weaker lock on the fence, or a lock on something that all databases share. But some have not, such as
// DISCARD TEMP with a REVOKE on a database before version 18. So no session is released unless it is isIdle or isAsleep too.
const dropsTemporary = `(a.wait_event IS NOT DISTINCT FROM 'SyncRep' AND a.pid IN (
	SELECT o.pid FROM (SELECT l.pid, l.database, l.relation, l.classid, bool_or(l.mode = 'AccessExclusiveLock') AS exclusive FROM pg_locks l
		WHERE l.locktype IN ('relation', 'object') AND l.mode <> 'SIReadLock' AND l.pid IS NOT NULL GROUP BY 1, 2, 3, 4) o
	GROUP BY o.pid HAVING bool_or(o.classid = 'pg_namespace'::regclass AND o.exclusive)
		AND bool_or(o.database = 0 OR o.relation >= 16384 AND NOT o.exclusive) IS NOT TRUE))`

// blockedInTemporary is such a condition too: the session has locked a schema, and waits for a further lock. If it is
// exiting, no signal ends that wait either, and the holder may be a commit that waits.
const blockedInTemporary = `(a.wait_event_type IS NOT DISTINCT FROM 'Lock' AND a.pid IN (SELECT l.pid FROM pg_locks l
	WHERE l.locktype = 'object' AND l.classid = 'pg_namespace'::regclass AND l.mode = 'AccessExclusiveLock' AND l.granted AND l.pid IS NOT NULL))`

// isIdle is such a condition too: the session runs no statement. If it commits nevertheless, no client awaits that.
const isIdle = `(starts_with(a.state, 'idle') IS TRUE)`

// isAsleep is a condition on t, which has the pid of a session: Linux says that its process sleeps. A signal wakes a process
// before kill returns. So one that sleeps after its termination has acted on that, and will tell its client of no success.
// Until then a release could overtake the signal. The answer is false where the server cannot see its processes.
const isAsleep = `(pg_read_file('/proc/' || t.pid || '/stat', 0, 1000, true) ~ '[)] S [^)]*$' IS TRUE)`

// isSignalled and hasNoticedSignal are conditions on t, a row of pg_stat_activity. $2 has the pgsession.Signalled.
const (
	isSignalled      = `(` + pgsession.Name + ` = ANY ($2::text[]) IS TRUE)`
	hasNoticedSignal = `CASE WHEN ` + isSignalled + ` THEN ` + isAsleep + ` ELSE false END`
)

// TemporaryDropsWait reports whether a session of any database waits in a commit that seems to have only emptied its temporary schema.
func TemporaryDropsWait(ctx context.Context, conn *pgx.Conn) (some bool, err error) {
	if err := conn.QueryRow(ctx, "SELECT EXISTS (SELECT FROM pg_stat_activity a WHERE "+dropsTemporary+")").Scan(&some); err != nil {
		return false, fmt.Errorf("look for sessions that drop their temporary objects: %w", err)
	}
	return some, nil
}

// waitersOfRelease selects the sessions that wait in COMMIT or are about to. The columns are those of waiter.
const waitersOfRelease = `SELECT ` + pgsession.Name + `, t.pid, t.drops, t.idle, CASE WHEN t.drops AND NOT t.idle THEN ` + isAsleep + ` END
	FROM (SELECT a.pid, a.backend_start, ` + dropsTemporary + ` AS drops, ` + isIdle + ` AS idle FROM pg_stat_activity a
	       WHERE a.wait_event = 'SyncRep' OR a.pid IN (SELECT u.pid FROM (` + undecided + `) u) OFFSET 0) t`

// waiter is a session that a release would let go on.
type waiter struct {
	name, pid           string
	drops, idle, asleep bool
}

// ReleaseTemporaryDrops lets these sessions end unless another commit waits, and reports whether it has tried that.
// Call it again to see whether any is left. A session that might still answer its client is terminated instead, and a
// later call releases it.
//
// standby is an idle replication connection to a database. It has the name of the synchronous standby and sees all
// sessions, and no stream of that name runs. It confirms as a physical standby, so that no replication slot moves.
func ReleaseTemporaryDrops(ctx context.Context, standby *pgconn.PgConn) (tried bool, err error) {
	signalled := pgsession.Signalled() // before the waiters are read: only a sleep after the signal counts
	flushed, waiters, err := readWaiters(ctx, standby)
	tried = len(waiters) > 0 && !slices.ContainsFunc(waiters, func(w waiter) bool { return !w.drops })
	silent := true // no waiter can answer its client
	for _, w := range waiters {
		silent = silent && (w.idle || signalled.Has(w.name) && w.asleep)
		if err == nil && tried && !w.idle && !signalled.Has(w.name) {
			err = w.terminate(ctx, standby)
		}
	}
	if err == nil && tried && silent {
		err = confirmWithoutSlot(ctx, standby, flushed)
	}
	if err != nil {
		return tried, fmt.Errorf("release sessions that drop their temporary objects: %w", err)
	}
	return tried, nil
}

// readWaiters returns the end of the WAL, and all sessions that wait with a commit up to there.
func readWaiters(ctx context.Context, standby *pgconn.PgConn) (flushed pglogrepl.LSN, waiters []waiter, err error) {
	// The position comes first, so the second query sees every session that has committed up to there.
	results, err := standby.Exec(ctx, "SELECT pg_current_wal_flush_lsn(); "+waitersOfRelease).ReadAll()
	if err != nil {
		return 0, nil, err
	}
	for _, row := range results[1].Rows {
		is := func(column int) bool { return string(row[column]) == "t" }
		waiters = append(waiters, waiter{name: string(row[0]), pid: string(row[1]), drops: is(2), idle: is(3), asleep: is(4)})
	}
	flushed, err = pglogrepl.ParseLSN(string(results[0].Rows[0][0]))
	return flushed, waiters, err
}

func (w waiter) terminate(ctx context.Context, standby *pgconn.PgConn) error {
	_, err := pgsession.Terminate(ctx, standby, pgsession.Termination{Reason: pgsession.ForUnconfirmable, Caution: pgsession.Always,
		Of: "SELECT t.pid FROM pg_stat_get_activity(" + w.pid + ") t WHERE " + pgsession.Name + " = " + sqltext.Literal(w.name)})
	return err
}

// confirmWithoutSlot reports a position in a physical stream, and ends that stream.
func confirmWithoutSlot(ctx context.Context, standby *pgconn.PgConn, position pglogrepl.LSN) error {
	// exchange sends what is queued, and reads up to the awaited message.
	exchange := func(awaited func(pgproto3.BackendMessage) bool) error {
		if err := standby.Frontend().Flush(); err != nil {
			return err
		}
		for {
			message, err := standby.ReceiveMessage(ctx)
			if err != nil || awaited(message) {
				return err
			}
			switch m := message.(type) {
			case *pgproto3.ErrorResponse:
				return pgconn.ErrorResponseToPgError(m)
			case *pgproto3.ReadyForQuery:
				return errors.New("the server has ended the stream")
			}
		}
	}
	standby.Frontend().SendQuery(&pgproto3.Query{String: "START_REPLICATION PHYSICAL " + position.String()})
	if err := exchange(isMessage[*pgproto3.CopyBothResponse]); err != nil {
		return err
	}
	for range 2 { // The server ignores a report that it reads before it has noticed that the standby has caught up.
		err := pglogrepl.SendStandbyStatusUpdate(ctx, standby, pglogrepl.StandbyStatusUpdate{WALWritePosition: position, ReplyRequested: true})
		if err == nil {
			err = exchange(isKeepalive)
		}
		if err != nil {
			return err
		}
	}
	standby.Frontend().Send(&pgproto3.CopyDone{})
	return exchange(isMessage[*pgproto3.ReadyForQuery])
}

func isMessage[M pgproto3.BackendMessage](message pgproto3.BackendMessage) bool {
	_, is := message.(M)
	return is
}

func isKeepalive(message pgproto3.BackendMessage) bool {
	data, is := message.(*pgproto3.CopyData)
	return is && len(data.Data) > 0 && data.Data[0] == pglogrepl.PrimaryKeepaliveMessageByteID
}
