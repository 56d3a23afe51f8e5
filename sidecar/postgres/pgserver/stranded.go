package pgserver

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/catalog"
	"quorate/replication/globals"
	"quorate/sidecar/postgres/pgserver/purpose"
)

// strandedEvery is the interval between the searches of WatchStranded.
const strandedEvery = 500 * time.Millisecond

// endStranded ends the commits that wait for the sidecar in the replicated databases. The caller
// knows that no stream will confirm them. Such a commit waits for ever, also when its client has
// gone, and keeps the whole server from creating a replication slot or dropping a database.
//
// A test commit, which an earlier connection of the sidecar has left in any database, only loses its wait.
// If a client waits, the database is closed first, so that no other client reads what it has written.
func (db *Server) endStranded(ctx context.Context) error {
	var clients bool
	err := db.withMaintenance(ctx, func(conn *pgx.Conn) error {
		ended, err := catalog.EndWaitingBeside(ctx, conn, db.base.Database)
		if ended > 0 {
			db.log.Warn("ended sessions in another database, where a COMMIT waited before this region had its copy: run such commands on the leader", "sessions", ended)
		}
		if err != nil {
			return err
		}
		return conn.QueryRow(ctx, `WITH waiting AS MATERIALIZED (SELECT pid, own
				FROM pg_stat_activity, LATERAL (SELECT application_name IN ($2, $3) AND usename = session_user AS own) o
				WHERE (own OR datname = $1 OR datid IN (`+globals.FurtherOIDs+`)) AND wait_event = 'SyncRep')
			SELECT coalesce(bool_or(CASE WHEN own THEN pg_cancel_backend(pid) IS NULL ELSE true END), false) FROM waiting`,
			db.base.Database, db.SessionName(purpose.Proof), db.SessionName(purpose.Probes)).Scan(&clients)
	})
	if err != nil {
		return fmt.Errorf("end the commits that wait for the sidecar: %w", err)
	}
	if clients {
		db.log.Warn("closing the database that is being replaced: a client waits there in COMMIT, which nothing will confirm")
		if err := db.ShutOut(ctx); err != nil && !errors.Is(err, catalog.ErrReleased) {
			return err
		}
	}
	return db.withMaintenance(ctx, func(conn *pgx.Conn) error { return db.releaseTemporaryDrops(ctx, conn) })
}

// WatchStranded ends commits that wait for the sidecar, until stop is called. It is for the time in
// which a database without a stream is replaced: clients may still read it, and one that fills a
// temporary table commits too.
func (db *Server) WatchStranded(ctx context.Context) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		for tick := time.Tick(strandedEvery); ; {
			// The seeding reports a server that is down.
			if err := db.endStranded(ctx); err != nil && ctx.Err() == nil {
				db.log.Debug("cannot look for commits that wait, retrying", "err", err)
			}
			select {
			case <-ctx.Done():
				return
			case <-tick:
			}
		}
	}()
	return func() {
		cancel()
		<-done
	}
}
