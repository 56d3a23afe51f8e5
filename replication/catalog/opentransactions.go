package catalog

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/globals"
	"quorate/replication/ownname"
)

// OpenTransaction is one that a transfer of leadership would end. It has nothing of a statement's text.
type OpenTransaction struct {
	Process                  uint32
	Began                    time.Time // by the server's clock
	Age                      time.Duration
	User, Application, State string
	XID                      string        // empty: it has none
	Dormant                  time.Duration // how long it has been idle without having passed a fence; 0 if it has passed one, or is active
	// Unsynced says that it has written nothing, and awaits the rest of an extended query. Some drivers leave an
	// idle session like that after they have prepared a statement.
	Unsynced bool
}

func (t OpenTransaction) String() string {
	return fmt.Sprintf("pid %d (user %q, application %q, %s, open for %v)", t.Process, t.User, t.Application, t.State, t.Age.Round(100*time.Millisecond))
}

// Writes describes what a region stops taking when it hands over a log.
type Writes struct {
	Gates []Gate
	Fence bool // that of main
	// Alone says that the region leads no other log, so that every transaction with an id ends.
	Alone bool
}

// furtherWriter is true of a client that has written in a further database. Only a session in that database could tell which
// lock is the one on its fence.
const furtherWriter = `(s.backend_xid IS NOT NULL AND s.backend_type = 'client backend' AND s.datid IN (` + globals.FurtherOIDs + `)
	AND NOT (` + ownname.Session + ` AND s.usename = session_user))`

// OpenTransactions lists the transactions that take part in these writes, and those of some further processes,
// the oldest first. It leaves out those that wait in COMMIT with nothing to follow. A request that commits on its way,
// as a procedure can, counts as one transaction. So does one that has failed and awaits its ROLLBACK.
func (w Writes) OpenTransactions(ctx context.Context, conn *pgx.Conn, processes []uint32) ([]OpenTransaction, error) {
	which := []string{"false"}
	for _, g := range w.Gates {
		which = append(which, g.holders())
	}
	if w.Fence {
		which = append(which, holdersOfFence)
	}
	passed := strings.Join(which, " OR ")
	elsewhere := "false"
	if w.Fence {
		elsewhere = furtherWriter
	}
	if w.Alone {
		which = append(which, writers)
	}
	pids := make([]int64, len(processes))
	for i, process := range processes {
		pids[i] = int64(process)
	}
	rows, _ := conn.Query(ctx, `SELECT s.pid, began, clock_timestamp() - began, coalesce(s.usename::text, ''), s.application_name, coalesce(s.state, ''), coalesce(s.backend_xid::text, ''),
		       CASE WHEN s.state LIKE 'idle in transaction%' AND NOT `+elsewhere+` AND s.pid NOT IN (SELECT c.pid FROM (`+candidates+`(`+passed+`)) c)
		            THEN clock_timestamp() - s.state_change ELSE '0' END,
		       s.state IS NOT DISTINCT FROM 'active' AND s.wait_event IS NOT DISTINCT FROM 'ClientRead' AND s.backend_xid IS NULL AND s.pid = ANY ($2::int8[])
		            AND s.pid NOT IN (SELECT c.pid FROM (`+candidates+`(`+passed+`)) c)
		  FROM pg_stat_activity s, least(s.xact_start, CASE WHEN s.backend_type = 'client backend' AND s.state IN ('active', 'idle in transaction (aborted)') THEN s.query_start END) began
		 WHERE began IS NOT NULL AND (s.wait_event IS DISTINCT FROM 'SyncRep' OR s.xact_start > s.query_start OR s.query ~ ';[[:space:]]*[^;[:space:]]')
		   AND (s.pid = ANY ($2::int8[]) OR `+elsewhere+` OR s.pid IN (SELECT c.pid FROM (`+candidates+`(`+strings.Join(which, " OR ")+`)) c))
		 ORDER BY began`, conn.Config().Database, pids) // CollectRows reports the error
	open, err := pgx.CollectRows(rows, pgx.RowToStructByPos[OpenTransaction])
	if err != nil {
		return nil, fmt.Errorf("list open transactions: %w", err)
	}
	return open, nil
}

// CountAborted counts the transactions that have an id, and have not committed.
func CountAborted(ctx context.Context, conn *pgx.Conn, transactions []OpenTransaction) (n int, err error) {
	var xids []string
	for _, t := range transactions {
		if t.XID != "" {
			xids = append(xids, t.XID)
		}
	}
	if len(xids) == 0 {
		return 0, nil
	}
	// A recent id gives the epoch: the two differ by less than 2^31.
	err = conn.QueryRow(ctx, `SELECT count(*) FROM unnest($1::text[]::int8[]) x, CAST(pg_snapshot_xmax(pg_current_snapshot())::text AS int8) recent
		WHERE pg_xact_status((recent + ((x - recent + 2147483648) & 4294967295) - 2147483648)::text::xid8) <> 'committed'`, xids).Scan(&n)
	if err != nil {
		return 0, fmt.Errorf("count aborted transactions: %w", err)
	}
	return n, nil
}
