package pgserver

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"quorate/replication/ownname"
	"quorate/replication/pgsession"
	"quorate/tick"
)

// EndAllClients terminates the sessions of clients in all databases, as a fast shutdown does, and returns when they
// have exited. Those with temporary objects exit only if the sidecar confirms their last commit meanwhile.
func (db *Server) EndAllClients(ctx context.Context) error {
	var sessions []string
	err := db.withMaintenance(ctx, func(conn *pgx.Conn) error {
		found, err := pgsession.Terminate(ctx, conn.PgConn(), pgsession.Termination{Reason: pgsession.ForShutdown, Caution: pgsession.Always,
			Of: `SELECT pid FROM pg_stat_activity WHERE backend_type = 'client backend' AND NOT (` + ownname.Session + ` AND usename = session_user)`})
		sessions = found.Names()
		return err
	})
	for left := len(sessions) > 0; left && err == nil; {
		err = db.withMaintenance(ctx, func(conn *pgx.Conn) error {
			return conn.QueryRow(ctx, "SELECT EXISTS (SELECT FROM pg_stat_get_activity(NULL) t WHERE "+pgsession.Name+" = ANY ($1::text[]))", sessions).Scan(&left)
		})
		if left && err == nil {
			err = tick.Sleep(ctx, releaseEvery)
		}
	}
	if err != nil {
		return fmt.Errorf("end the sessions of clients: %w", err)
	}
	return nil
}
