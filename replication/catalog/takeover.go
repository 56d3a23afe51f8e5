package catalog

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/pgsession"
	"quorate/replication/sqltext"
	"quorate/tick"
)

const (
	// holderWait is how long a transaction that has used a sequence may delay the region that takes the sequence over.
	holderWait = 200 * time.Millisecond
	// commitTries is how often that wait is repeated for a COMMIT, because ending it ends all sessions.
	commitTries = 10
	// emptiedTogether is how many sequences one transaction alters. Each takes a lock.
	emptiedTogether = 100

	notInCommit = " AND a.wait_event IS DISTINCT FROM 'SyncRep'"
)

// TakeOverSequences makes sure that no session keeps a value which it has drawn from some sequences while another
// region handed out the same ones. It follows sequence.Restore, before the region takes the writes of their shard.
// Without shards it does nothing, because a follower's sessions are read-only.
//
// An open transaction may have drawn such a value, and its COMMIT would find the gate open. A session may also have
// such values in its cache.
func TakeOverSequences(ctx context.Context, conn *pgx.Conn, of Schemas) error {
	var beside bool
	if err := conn.QueryRow(ctx, "SELECT quorate.has_shards()").Scan(&beside); err != nil {
		return fmt.Errorf("look for shards: %w", err)
	}
	if !beside {
		return nil
	}
	holders, err := awaitTransactions(ctx, conn, "a.pid IN (SELECT l.pid FROM "+drawn(of)+")"+notInCommit, holderWait)
	if err == nil && holders != "" {
		_, err = endSessions(ctx, conn, pgsession.ForFence, conn.Config().Database, holders)
	}
	if err != nil {
		return fmt.Errorf("end the transactions that have used sequences of another region: %w", err)
	}
	var cached []uint32
	err = conn.QueryRow(ctx, "SELECT ARRAY(SELECT c.oid FROM pg_sequence q JOIN pg_class c ON c.oid = q.seqrelid WHERE q.seqcache > 1 AND "+sequenceIn(of)+")").Scan(&cached)
	if err != nil {
		return fmt.Errorf("list the sequences that have a cache: %w", err)
	}
	for part := range slices.Chunk(cached, emptiedTogether) {
		if err := emptyCaches(ctx, conn, part); err != nil {
			return fmt.Errorf("empty the caches of sequences: %w", err)
		}
	}
	return nil
}

// emptyCaches ends the sessions whose locks are in its way.
func emptyCaches(ctx context.Context, conn *pgx.Conn, sequences []uint32) error {
	for try := 1; ; try++ {
		err := bookkeeping(ctx, conn, func(tx pgx.Tx) error {
			if _, err := tx.Exec(ctx, fmt.Sprintf("SET LOCAL lock_timeout = %d", holderWait.Milliseconds())); err != nil {
				return err
			}
			_, err := tx.Exec(ctx, "SELECT quorate.empty_caches($1)", sequences)
			return err
		})
		if !IsLocked(err) {
			return err
		}
		var holders string
		err = conn.QueryRow(ctx, `SELECT ARRAY(SELECT l.virtualtransaction FROM pg_locks l WHERE l.relation = ANY ($1) AND l.granted AND l.mode <> 'AccessShareLock'
			AND l.database = (SELECT oid FROM pg_database WHERE datname = current_database()))::text`, sequences).Scan(&holders)
		if err != nil {
			return err
		}
		if holders = runsOneOf(holders); try < commitTries {
			holders += notInCommit
		}
		if _, err := endSessions(ctx, conn, pgsession.ForFence, conn.Config().Database, holders); err != nil {
			return err
		}
	}
}

// runsOneOf is a condition on a session, see endSessions: its transaction has one of the virtual ids in an array.
func runsOneOf(ids string) string {
	return "a.pid IN (SELECT l.pid FROM pg_locks l WHERE l.locktype = 'virtualxid' AND l.granted AND l.virtualxid = ANY (" + sqltext.Literal(ids) + "::text[]))"
}

// awaitTransactions waits for the present transactions of the sessions that meet a condition, see endSessions, until
// they have ended or no longer meet it. It returns a condition for those that are left after within; empty: none is.
func awaitTransactions(ctx context.Context, conn *pgx.Conn, which string, within time.Duration) (left string, err error) {
	left = which
	for until := time.Now().Add(within); ; {
		var ids string
		err := conn.QueryRow(ctx, `SELECT ARRAY(SELECT l.virtualxid FROM pg_locks l WHERE l.locktype = 'virtualxid' AND l.granted
			AND l.pid IN (SELECT s.pid FROM (`+candidates+left+`) s))::text`, pgx.QueryExecModeExec, conn.Config().Database).Scan(&ids)
		if err != nil || ids == "{}" {
			return "", err
		}
		if left = which + " AND " + runsOneOf(ids); time.Now().After(until) {
			return left, nil
		}
		if err := tick.Sleep(ctx, 10*time.Millisecond); err != nil {
			return "", err
		}
	}
}

// AwaitUnentered returns when the transactions have ended that passed the fence before the first shard was created. Nothing
// checks which logs they write in or draw from, so no shard may get a log before.
func AwaitUnentered(ctx context.Context, conn *pgx.Conn, within time.Duration) error {
	var first bool
	var left string
	err := conn.QueryRow(ctx, "SELECT EXISTS (SELECT FROM quorate.unentered)").Scan(&first)
	if err == nil && first {
		left, err = awaitTransactions(ctx, conn, holdersOfFence+" AND NOT "+hasEntered, within)
	}
	var pids string
	if err == nil && left != "" {
		err = conn.QueryRow(ctx, "SELECT coalesce(string_agg(s.pid::text, ', '), '') FROM ("+candidates+left+") s", pgx.QueryExecModeExec, conn.Config().Database).Scan(&pids)
	}
	if err != nil {
		return fmt.Errorf("wait for transactions that are older than the shards: %w", err)
	}
	if pids != "" {
		return fmt.Errorf("transactions that wrote before the first shard was created are still open (pid %s): unfold the shard when they have ended", pids)
	}
	return nil
}
