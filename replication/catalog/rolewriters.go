package catalog

import (
	"context"
	"errors"
	"fmt"
	"time"

	"quorate/replication/ownname"
	"quorate/replication/pgsession"
	"quorate/tick"
)

// clientTransactions selects the transactions of all databases that have an id and are not the sidecar's.
const clientTransactions = `SELECT a.pid, a.backend_start, a.backend_type, x.next::text::bigint + pg_catalog.age(x.next::xid) - pg_catalog.age(a.backend_xid) AS xid
	FROM pg_catalog.pg_stat_activity a, pg_catalog.pg_snapshot_xmax(quorate.own_snapshot()) x (next)
	WHERE a.backend_xid IS NOT NULL AND a.backend_type NOT IN (` + serversOwn + `)
	  AND (` + ownname.Session + ` AND a.usename = session_user) IS NOT TRUE`

// RoleWriters returns the transactions of clients that have locked a catalog of roles or databases
// for writing. Commands on roles and ALTER DATABASE keep that lock until their COMMIT returns.
func (c *Committed) RoleWriters(ctx context.Context) (xids []uint64, err error) {
	err = c.Exporter.QueryRow(ctx, `SELECT ARRAY(SELECT t.xid FROM (`+clientTransactions+`) t WHERE t.pid IN (
		SELECT l.pid FROM pg_catalog.pg_locks l WHERE l.mode = 'RowExclusiveLock' AND l.database = 0 AND l.relation = ANY (
			'{pg_catalog.pg_authid, pg_catalog.pg_auth_members, pg_catalog.pg_db_role_setting, pg_catalog.pg_database}'::regclass[])))`).Scan(&xids)
	if err != nil {
		return nil, fmt.Errorf("look for transactions that change roles: %w", err)
	}
	return xids, nil
}

// EndTransactions terminates the sessions of clients that are in one of these transactions, whether
// it has committed or not. It returns their number when they are gone.
func (c *Committed) EndTransactions(ctx context.Context, xids []uint64) (ended int, err error) {
	query := "SELECT c.pid FROM (" + clientTransactions + ") c WHERE c.xid = ANY ($1::text::bigint[])"
	for begun := time.Now(); time.Since(begun) < committedWithin; {
		found, err := signal(ctx, c.Exporter, pgsession.ForRoles, query, "{"+joinXids(xids)+"}")
		if err != nil {
			return ended, fmt.Errorf("end sessions that have changed roles or settings: %w", err)
		}
		if len(found) == 0 {
			return ended, nil
		}
		ended = max(ended, len(found))
		if err := tick.Sleep(ctx, time.Millisecond); err != nil {
			return ended, err
		}
	}
	return ended, errors.New("a session that has changed roles or settings does not end")
}
