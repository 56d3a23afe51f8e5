package pgserver

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/replication/catalog"
	"quorate/replication/pgsession"
	"quorate/tick"
)

const (
	// releaseEvery is the interval between two attempts to release sessions that drop their temporary objects.
	releaseEvery = 50 * time.Millisecond
	// shutdownWithin bounds how long the sidecar looks after a server that is shutting down.
	shutdownWithin = 10 * time.Minute
)

// releaseTemporaryDrops lets sessions end that wait only because they have dropped their temporary objects. The caller
// knows that no stream runs. Other commits that wait would return with them, so their sessions are terminated first.
func (db *Server) releaseTemporaryDrops(ctx context.Context, conn *pgx.Conn) error {
	ctx, cancel := context.WithTimeout(ctx, CheckWithin)
	defer cancel()
	some, err := catalog.TemporaryDropsWait(ctx, conn)
	if err != nil || !some {
		return err
	}
	db.log.Info("ending the sessions that wait in COMMIT, so that those with temporary objects can exit")
	if err := catalog.EndWaiting(ctx, conn); err != nil {
		return err
	}
	cfg := db.base.Config.Copy()
	cfg.Database = maintenanceDatabase
	standby, err := pgsession.ConnectPlain(ctx, cfg, pgsession.Options{Name: db.app, Settings: walsender})
	if err != nil {
		return fmt.Errorf("connect for replication, to release sessions that drop their temporary objects: %w", err)
	}
	defer standby.Close(ctx)
	for err = db.seeAllSessions(ctx, standby); err == nil; err = tick.Sleep(ctx, releaseEvery) {
		if some, err = catalog.ReleaseTemporaryDrops(ctx, standby); err != nil || !some {
			break
		}
	}
	return err
}

// AssistShutdown releases such sessions in a server that is shutting down, which would wait for them for ever. That
// server takes no new connection, so leftOver returns the one of the last stream. AssistShutdown returns the error
// with which the server ends it.
func (db *Server) AssistShutdown(ctx context.Context, leftOver func(context.Context) (*pgconn.PgConn, error)) error {
	ctx, cancel := context.WithTimeout(ctx, shutdownWithin)
	defer cancel()
	standby, err := leftOver(ctx)
	if err != nil {
		return err
	}
	defer standby.Close(ctx)
	for err = db.seeAllSessions(ctx, standby); err == nil; err = tick.Sleep(ctx, releaseEvery) {
		if _, err = catalog.ReleaseTemporaryDrops(ctx, standby); err != nil {
			break
		}
	}
	return err
}

// seeAllSessions gives a replication connection the rights of a superuser.
func (db *Server) seeAllSessions(ctx context.Context, standby *pgconn.PgConn) error {
	if superuser := db.cfg.Postgres.Superuser; superuser != "" {
		return standby.Exec(ctx, "SET ROLE "+quoted(superuser)).Close()
	}
	return nil
}
