package catalog

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
)

// A session that ends drops its temporary objects in a last transaction. That commit waits for the sidecar like any
// other, but no signal ends the wait, because the process is exiting already. So nobody may wait for the end of such a
// session while nothing is confirmed (docs/decisions/0244-sessions-with-temporary-objects.md).

// dropsTemporary is a condition on a, a row of pg_stat_activity: the session waits in a commit that has only emptied its
// temporary schema. Such a transaction has locked a schema exclusively, and each relation that it has touched. One
// that is replicated also has a weaker lock on the fence, or a lock on something that all databases share.
const dropsTemporary = `(a.wait_event IS NOT DISTINCT FROM 'SyncRep' AND a.pid IN (
	SELECT o.pid FROM (SELECT l.pid, l.database, l.relation, l.classid, bool_or(l.mode = 'AccessExclusiveLock') AS exclusive FROM pg_locks l
		WHERE l.locktype IN ('relation', 'object') AND l.mode <> 'SIReadLock' AND l.pid IS NOT NULL GROUP BY 1, 2, 3, 4) o
	GROUP BY o.pid HAVING bool_or(o.classid = 'pg_namespace'::regclass AND o.exclusive)
		AND bool_or(o.database = 0 OR o.relation >= 16384 AND NOT o.exclusive) IS NOT TRUE))`

// blockedInTemporary is such a condition too: the session has locked a schema, and waits for a further lock. If it is
// exiting, no signal ends that wait either, and the holder may be a commit that waits.
const blockedInTemporary = `(a.wait_event_type IS NOT DISTINCT FROM 'Lock' AND a.pid IN (SELECT l.pid FROM pg_locks l
	WHERE l.locktype = 'object' AND l.classid = 'pg_namespace'::regclass AND l.mode = 'AccessExclusiveLock' AND l.granted AND l.pid IS NOT NULL))`

// TemporaryDropsWait reports whether a session of any database waits in a commit that has only emptied its temporary schema.
func TemporaryDropsWait(ctx context.Context, conn *pgx.Conn) (some bool, err error) {
	if err := conn.QueryRow(ctx, "SELECT EXISTS (SELECT FROM pg_stat_activity a WHERE "+dropsTemporary+")").Scan(&some); err != nil {
		return false, fmt.Errorf("look for sessions that drop their temporary objects: %w", err)
	}
	return some, nil
}

// onlyTemporaryDropsWait selects whether there are such sessions, while no other one waits in COMMIT or is about to.
const onlyTemporaryDropsWait = `SELECT coalesce(bool_and(` + dropsTemporary + `), false) FROM pg_stat_activity a
	WHERE a.wait_event = 'SyncRep' OR a.pid IN (SELECT u.pid FROM (` + undecided + `) u)`

// ReleaseTemporaryDrops lets these sessions end unless another commit waits, and reports whether it has tried that.
// Call it again to see whether any is left.
//
// standby is an idle replication connection to a database. It has the name of the synchronous standby and sees all
// sessions, and no stream of that name runs. It confirms as a physical standby, so that no replication slot moves.
func ReleaseTemporaryDrops(ctx context.Context, standby *pgconn.PgConn) (tried bool, err error) {
	// The position comes first, so the second query sees every session that has committed up to there.
	results, err := standby.Exec(ctx, "SELECT pg_current_wal_flush_lsn(); "+onlyTemporaryDropsWait).ReadAll()
	if err != nil {
		return false, fmt.Errorf("look for sessions that drop their temporary objects: %w", err)
	}
	if string(results[1].Rows[0][0]) != "t" {
		return false, nil
	}
	flushed, err := pglogrepl.ParseLSN(string(results[0].Rows[0][0]))
	if err == nil {
		err = confirmWithoutSlot(ctx, standby, flushed)
	}
	if err != nil {
		return true, fmt.Errorf("release sessions that drop their temporary objects: %w", err)
	}
	return true, nil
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
