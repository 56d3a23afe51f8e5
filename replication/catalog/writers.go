package catalog

import (
	"context"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"

	"quorate/replication/ownname"
)

// writersBeside returns a condition for the writers that must end though the region goes on
// leading some shards, which are named by their groups; empty: there are none. Such a writer
// has passed the fence of none of these shards, and has locked a table of another, as SELECT
// FOR UPDATE does. One that only has a transaction id does no harm: quorate.enter refuses
// it if that is too old.
//
// PostgreSQL shows sessions and their locks as of two moments, so that a transaction which
// ends in between seems to have passed no fence. Therefore the same one must be found at two
// looks.
func writersBeside(ctx context.Context, conn *pgx.Conn, spared []uint32) (string, error) {
	const transaction = `concat(a.pid, '@', a.backend_xid, '@', extract(epoch FROM a.xact_start))`
	look := fmt.Sprintf(`SELECT coalesce(array_agg(%[1]s), '{}') FROM pg_stat_activity a
		WHERE a.datname = current_database() AND a.pid <> pg_backend_pid() AND a.backend_type NOT IN (%[2]s)
		  AND NOT (%[3]s AND a.usename = session_user) AND ($2::text[] IS NULL OR %[1]s = ANY ($2)) AND %[4]s
		  AND NOT EXISTS (SELECT FROM pg_locks l WHERE l.pid = a.pid AND l.locktype = 'advisory' AND l.classid = %[5]d AND l.objsubid = 2 AND l.objid::bigint = ANY ($1))
		  AND EXISTS (SELECT FROM pg_locks l JOIN pg_class c ON c.oid = l.relation AND c.relpersistence <> 't' JOIN pg_namespace n ON n.oid = c.relnamespace
				LEFT JOIN quorate.shard s ON s.apart AND n.nspname = ANY (s.schemas)
			WHERE l.pid = a.pid AND l.granted AND l.mode NOT IN ('AccessShareLock', 'ShareUpdateExclusiveLock', 'SIReadLock')
			  AND l.database = (SELECT oid FROM pg_database WHERE datname = current_database()) AND coalesce(s.number, 1) <> ALL ($1))`,
		transaction, serversOwn, ownname.Session, writers, enteredLocks)
	groups := make([]int64, len(spared))
	for i, group := range spared {
		groups[i] = int64(group)
	}
	var found []string
	for range 2 {
		if err := conn.QueryRow(ctx, look, groups, found).Scan(&found); err != nil {
			return "", fmt.Errorf("look for writers of one shard beside others: %w", err)
		}
		if len(found) == 0 {
			return "", nil
		}
	}
	return transaction + " IN ('" + strings.Join(found, "', '") + "')", nil
}
