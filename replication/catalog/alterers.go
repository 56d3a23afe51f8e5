package catalog

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"quorate/replication/ownname"
	"quorate/replication/pgsession"
)

// alterers selects the clients, in any database, whose transaction may have changed the row of
// database $1 in pg_database, or its settings. GRANT keeps no lock on the catalog, so the row's xmax
// has to tell. If that is a subtransaction, its transaction is the next older one, or older still.
const alterers = `SELECT a.pid FROM pg_stat_activity a
	WHERE a.backend_xid IS NOT NULL AND a.backend_type NOT IN (` + serversOwn + `)
	  AND NOT (` + ownname.Session + ` AND a.usename = session_user)
	  AND (a.pid = (SELECT o.pid FROM pg_stat_activity o, pg_database d WHERE d.datname = $1 AND d.xmax <> '0'
	                   AND age(o.backend_xid) >= age(d.xmax) ORDER BY age(o.backend_xid) LIMIT 1)
	    OR a.pid IN (SELECT l.pid FROM pg_locks l WHERE l.relation = 'pg_db_role_setting'::regclass AND l.mode = 'RowExclusiveLock'))`

// EndAlterers terminates the sessions that seem to keep ALTER DATABASE from closing a database, and
// returns their number. If the command still fails, call it again. The rows of a commit that waits
// become visible when its session ends, so the database's clients that do not wait go first.
func EndAlterers(ctx context.Context, conn *pgx.Conn, database string) (int, error) {
	fail := func(err error) (int, error) {
		return 0, fmt.Errorf("terminate sessions that have changed database %s: %w", database, err)
	}
	var some bool
	var now string
	if err := conn.QueryRow(ctx, "SELECT EXISTS ("+alterers+"), extract(epoch FROM now())::text", database).Scan(&some, &now); err != nil {
		return fail(err)
	}
	if !some {
		return 0, nil
	}
	// The database is open, so newer sessions might never cease to come.
	if _, err := endSessions(ctx, conn, pgsession.ForClosedDatabase, database, "a.wait_event IS DISTINCT FROM 'SyncRep' AND a.backend_start < to_timestamp("+now+") AND a.pid NOT IN (SELECT pid FROM ("+alterers+") t)"); err != nil {
		return fail(err)
	}
	found, err := signal(ctx, conn, pgsession.ForClosedDatabase, alterers, database)
	if err != nil {
		return fail(err)
	}
	return len(found), nil
}
