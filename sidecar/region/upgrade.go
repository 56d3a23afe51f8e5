package region

import (
	"context"
	"errors"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/catalog"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/sidecar/status/health"
)

// A sidecar confirms no commit until it has brought the database to its version. What it runs until
// then must not wait for a COMMIT.

// endBlockerWithin bounds one attempt to end what is in the way.
const endBlockerWithin = 30 * time.Second

// errClosedForUpgrade ends a connection that has closed the database while it began. The next one
// finds the database closed, and keeps it so until the commits in it are decided.
var errClosedForUpgrade = errors.New("the database was closed to clients, because a waiting COMMIT held up the start")

// upgrade brings what is installed in the database to this version.
func (r *Region) upgrade(ctx context.Context, db *pgserver.Server, conn *pgx.Conn, o catalog.Options) error {
	defer r.endBlockers(ctx, db, conn)()
	if err := catalog.Install(ctx, conn, o); err != nil {
		return err
	}
	return catalog.ProtectKey(ctx, conn)
}

// pastBlockers runs a step that may write on the control connection before commits are confirmed.
func (c *connection) pastBlockers(ctx context.Context, step func(context.Context) error) error {
	stop := c.region.endBlockers(ctx, c.server, c.ctl)
	err := step(ctx)
	if closed := stop(); closed {
		return errors.Join(errClosedForUpgrade, err)
	}
	return err
}

// endBlockers ends the sessions whose locks conn waits for, and shows them in HEALTH. A session that
// waits in COMMIT is ended at once, after the database was closed to clients. Any other is ended
// after as long as readers may hold up replay. stop reports whether the database may have been closed.
func (r *Region) endBlockers(ctx context.Context, db *pgserver.Server, conn *pgx.Conn) (stop func() (closed bool)) {
	begun, closed := time.Now(), false
	connect := func(ctx context.Context) (*pgx.Conn, error) { return db.ConnectToServer(ctx, purpose.Upgrade) }
	// The watch may be stopped as soon as the first session has ended. The others must end all the same.
	stopWatch := pgserver.WatchUpgrade(ctx, conn, connect, func(_ context.Context, watch *pgx.Conn, b *pgserver.UpgradeBlocker) {
		r.health.Set(health.UpgradeBlocked, health.Of(b.Problem()))
		if b == nil || !b.Commits() && time.Since(begun) < r.cfg.Replay.MaxReaderDelay {
			return
		}
		if b.Commits() {
			closed = true
			r.log.Warn("closing the database and terminating the sessions of its clients: a COMMIT that waits for this sidecar holds up the upgrade of schema quorate", b.LogAttrs()...)
		}
		ending, cancel := context.WithTimeout(ctx, endBlockerWithin)
		defer cancel()
		switch ended, err := db.EndBlocker(ending, watch, b); {
		case err != nil && ctx.Err() == nil:
			r.log.Warn("cannot terminate a session that holds up the upgrade of schema quorate, retrying", append(b.LogAttrs(), "err", err)...)
		case ended:
			r.log.Warn("terminated a session that held up the upgrade of schema quorate", b.LogAttrs()...)
		}
	})
	return func() bool {
		stopWatch()
		r.health.Clear(health.UpgradeBlocked)
		return closed
	}
}
