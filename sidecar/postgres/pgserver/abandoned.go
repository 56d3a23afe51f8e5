package pgserver

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/pgsession"
)

// EndAbandoned terminates a session whose client has been gone for some time. The server itself notices that only
// after the running statement, and keeps the session's locks until then. A session that waits in COMMIT is spared, and
// so is a younger one that has got the same process id.
func (db *Server) EndAbandoned(ctx context.Context, pid uint32, goneFor time.Duration) error {
	const abandoned = `SELECT t.pid FROM pg_stat_get_activity($1::int) t
		WHERE t.backend_start < clock_timestamp() - $2::float8 * interval '1 second' AND t.wait_event IS DISTINCT FROM 'SyncRep'`
	err := db.withMaintenance(ctx, func(conn *pgx.Conn) error {
		_, err := pgsession.Terminate(ctx, conn.PgConn(), pgsession.Termination{Reason: pgsession.ForAbandoned, Caution: pgsession.Always,
			Of: abandoned, Args: []string{fmt.Sprint(pid), fmt.Sprint(goneFor.Seconds())}})
		return err
	})
	if err != nil {
		return fmt.Errorf("end the session of process %d: %w", pid, err)
	}
	return nil
}
