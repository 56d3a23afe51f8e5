package region

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/replication/internals"
	"quorate/sidecar/postgres/pgwire"
	"quorate/sidecar/region/pgroles"
	"quorate/sidecar/status/health"
)

const (
	// proveWithin bounds the attempts to see a test commit wait.
	proveWithin = 5 * time.Second
	// streamWithin and prepareWithin bound the two waits of prepare.
	streamWithin  = 2 * time.Minute
	prepareWithin = 2 * time.Minute
)

// makeSynchronous makes every COMMIT wait for this sidecar, and verifies that with a
// test commit. Publication, replication slot and stream exist already.
func (c *connection) makeSynchronous(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	if err := catalog.EnsureSynchronous(ctx, c.ctl, c.cfg.Postgres.ApplicationName); err != nil {
		return err
	}
	if _, err := c.syncTestConn.Exec(ctx, "SET synchronous_commit = on; SET client_min_messages = warning"); err != nil {
		return err
	}
	c.mu.Update(func() { c.region.held = true })
	var err error
	// The setting takes effect only when the checkpointer has read it too, which other
	// sessions cannot see: until then commits do not wait.
	for begun := time.Now(); ; {
		var waited bool
		if waited, err = c.proveOnce(ctx); err != nil || waited {
			break
		}
		if time.Since(begun) > proveWithin {
			err = errors.New("a test commit did not wait for the sidecar: another standby confirmed it, or synchronous_standby_names does not name the sidecar")
			break
		}
	}
	if err == nil && !pgroles.Lost(c.probed) && c.region.prober.ProveWaitingCommit(ctx, c.start) {
		err = errProbeFailed
	}
	c.mu.Update(func() { c.region.held, c.region.database.synchronous = false, err == nil })
	if err != nil {
		return fmt.Errorf("test that COMMIT waits: %w", err)
	}
	return nil
}

// proveOnce commits a bookkeeping message and reports whether the commit was seen to
// wait. The wait is then cancelled: it has proved what it had to, and might need a
// leader to end. That also tries the warning by which gateways know a cancelled wait.
func (c *connection) proveOnce(ctx context.Context) (waited bool, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	pid := c.syncTestConn.PgConn().PID()
	var recognised bool
	released := make(chan error, 1)
	go func() {
		var err error
		recognised, err = commitProof(ctx, c.syncTestConn.PgConn())
		released <- err
	}()
	for {
		select {
		case err := <-released:
			return false, err
		case <-time.After(2 * time.Millisecond):
		}
		blocked, err := catalog.Blocked(ctx, c.ctl, pid)
		if err == nil && blocked {
			_, err = c.ctl.Exec(ctx, "SELECT pg_cancel_backend($1::int)", pid)
		}
		if err != nil {
			cancel()
			<-released
			return false, err
		}
		if !blocked {
			continue
		}
		if err = <-released; err == nil && !recognised {
			c.region.prober.Add(internals.Failure{Probe: internals.CancelWarning, Feature: internals.CancelWarnings,
				Err: errors.New("a cancelled COMMIT does not warn from " + pgwire.WaitingRoutine)})
		}
		return true, err
	}
}

// commitProof commits the message, and reports whether the server has warned of a cancelled wait.
func commitProof(ctx context.Context, conn *pgconn.PgConn) (warned bool, err error) {
	conn.Frontend().SendQuery(&pgproto3.Query{String: "SELECT pg_logical_emit_message(true, '" + entry.LocalPrefix + "', 'proof')"})
	if err := conn.Frontend().Flush(); err != nil {
		return false, err
	}
	var failed error
	for {
		message, err := conn.ReceiveMessage(ctx)
		if err != nil {
			return false, err
		}
		switch m := message.(type) {
		case *pgproto3.NoticeResponse:
			warned = warned || m.Code == "01000" && m.Routine == pgwire.WaitingRoutine
		case *pgproto3.ErrorResponse:
			failed = pgconn.ErrorResponseToPgError(m)
		case *pgproto3.ReadyForQuery:
			return warned, failed
		}
	}
}

// prepare makes the server wait for the sidecar in every COMMIT.
func (c *connection) prepare(ctx context.Context) error {
	health.WaitFor(ctx, "PostgreSQL to open the replication stream", streamWithin)
	if err := c.mu.Await(ctx, func() bool { return c.region.stream != nil }); err != nil {
		return err
	}
	health.WaitFor(ctx, "a test commit, which proves that COMMIT waits for the sidecar", prepareWithin)
	c.region.accessMu.Lock()
	shut := c.staysClosed()
	c.region.accessMu.Unlock()
	if shut {
		// An earlier session closed the database, because it may hold commits that must
		// not be read. All our connections are open, so it stays closed to everyone
		// else until that is settled.
		if err := c.BlockClients(ctx, c.main); err != nil {
			return err
		}
	}
	err := c.makeSynchronous(ctx)
	if err != nil && ctx.Err() == nil {
		// COMMIT may no longer wait for the sidecar: stop writes.
		err = errors.Join(err, c.shards.CloseAll(ctx, c.ctl))
	}
	return err
}
