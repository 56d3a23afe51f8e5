package pgserver

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/catalog"
	"quorate/replication/ownname"
	"quorate/replication/pgsession"
	"quorate/sidecar/host/fixes"
)

// upgradeLook is how often WatchUpgrade looks for what holds an upgrade up.
const upgradeLook = 500 * time.Millisecond

// UpgradeSchema brings what is installed in the database to this version. That needs locks which
// transactions of clients may hold: one that has read our views, for example, and stays open.
// Meanwhile it runs WatchUpgrade.
func UpgradeSchema(ctx context.Context, conn *pgx.Conn, o catalog.Options, connect func(context.Context) (*pgx.Conn, error), held func(context.Context, *pgx.Conn, *UpgradeBlocker)) error {
	defer WatchUpgrade(ctx, conn, connect, held)()
	return catalog.Install(ctx, conn, o)
}

// WatchUpgrade calls held regularly, with a session that it opens by connect, for the client that is
// in the way of conn, or for nil if there is none. stop returns when the last call has.
func WatchUpgrade(ctx context.Context, conn *pgx.Conn, connect func(context.Context) (*pgx.Conn, error), held func(context.Context, *pgx.Conn, *UpgradeBlocker)) (stop func()) {
	watching, end := context.WithCancel(ctx)
	upgrading := conn.PgConn().PID()
	var watcher sync.WaitGroup
	watcher.Go(func() { watchUpgrade(watching, upgrading, connect, held) })
	return func() {
		end()
		watcher.Wait()
	}
}

func watchUpgrade(ctx context.Context, upgrading uint32, connect func(context.Context) (*pgx.Conn, error), held func(context.Context, *pgx.Conn, *UpgradeBlocker)) {
	tick := time.NewTicker(upgradeLook)
	defer tick.Stop()
	var conn *pgx.Conn
	defer func() {
		if conn != nil {
			conn.Close(context.WithoutCancel(ctx))
		}
	}()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		if conn == nil || conn.IsClosed() {
			var err error
			if conn, err = connect(ctx); err != nil {
				conn = nil
				continue
			}
		}
		if b, err := blockerOf(ctx, conn, upgrading); err == nil {
			held(ctx, conn, b)
		}
	}
}

// UpgradeBlocker is a client's session that holds a lock which an upgrade needs, or which another
// session needs that is in the way of the upgrade.
type UpgradeBlocker struct {
	pid                                int32
	database, user, application, state string
	commits                            bool
}

// Commits reports whether the session waits in COMMIT for the sidecar.
func (b *UpgradeBlocker) Commits() bool { return b.commits }

// LogAttrs describes the session for a log message.
func (b *UpgradeBlocker) LogAttrs() []any {
	return []any{"pid", b.pid, "database", b.database, "user", b.user, "application", b.application, "state", b.state}
}

// Problem says which client it is, and what to do; both are empty if b is nil.
func (b *UpgradeBlocker) Problem() (text, fix string) {
	if b == nil {
		return "", ""
	}
	state, fix := b.state, fmt.Sprintf("SELECT pg_terminate_backend(%d);", b.pid)
	if b.commits { // ended by hand, the session would show its commit to other clients
		state, fix = "waiting in COMMIT", fixes.StartSidecar.Text()
	}
	return fmt.Sprintf("the upgrade of schema quorate waits for session %d of user %s (application %q, %s), which holds a lock", b.pid, b.user, b.application, state), fix
}

// EndBlocker terminates a session that is in the way of an upgrade, and reports whether it did.
//
// The commit of a session that waits in COMMIT becomes visible when the session ends, and may
// still be lost. So the database is closed first, and the sessions of all its clients end. It
// stays closed: the sidecar opens it when it knows what has become of such commits.
func (db *Server) EndBlocker(ctx context.Context, conn *pgx.Conn, b *UpgradeBlocker) (ended bool, err error) {
	if b.commits {
		if err := db.ShutOut(ctx); err != nil {
			return false, err
		}
		if b.database == db.base.Database {
			return true, nil
		}
	}
	// A session that has begun to wait in COMMIT meanwhile is left to the next look.
	found, err := pgsession.Terminate(ctx, conn.PgConn(), pgsession.Termination{Reason: pgsession.ForUpgrade,
		Of: "SELECT pid FROM pg_stat_activity WHERE pid = $1 AND (wait_event IS NOT DISTINCT FROM 'SyncRep') = $2", Args: []string{fmt.Sprint(b.pid), fmt.Sprint(b.commits)}})
	if err != nil {
		return false, fmt.Errorf("terminate session %d: %w", b.pid, err)
	}
	return len(found.Terminated()) > 0, nil
}

// blockerOf returns a client that a session waits for, directly or through other sessions that wait
// for locks; nil if there is none. It prefers one that waits in COMMIT, then one that is directly in
// the way, then the oldest transaction.
func blockerOf(ctx context.Context, conn *pgx.Conn, pid uint32) (*UpgradeBlocker, error) {
	var b UpgradeBlocker
	err := conn.QueryRow(ctx, `WITH RECURSIVE chain (pid, direct) AS (
			SELECT b, true FROM unnest(pg_blocking_pids($1::int4)) b
			UNION SELECT b, false FROM chain c, unnest(pg_blocking_pids(c.pid)) b)
		SELECT pid, coalesce(datname, ''), coalesce(usename, ''), application_name, coalesce(state, ''), wait_event IS NOT DISTINCT FROM 'SyncRep' AS commits
		FROM chain JOIN pg_stat_activity USING (pid)
		WHERE (backend_type = 'client backend' OR wait_event = 'SyncRep') AND (`+ownname.Session+` AND usename = session_user) IS NOT TRUE
		ORDER BY commits DESC, direct DESC, xact_start LIMIT 1`, int32(pid)).Scan(&b.pid, &b.database, &b.user, &b.application, &b.state, &b.commits)
	if errors.Is(err, pgx.ErrNoRows) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("find what holds up the upgrade: %w", err)
	}
	return &b, nil
}
