package database

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/catalog"
	"quorate/replication/pgsession"
	"quorate/replication/sequence"
	"quorate/sidecar/postgres/pgserver/purpose"
)

// Beside its stream and its replay, a database has two sessions: one for its sequences, and one that all other short
// steps share. Whatever a commit or a change of leader waits for can be done with these, because the server may have no
// room for another one, and the database may be closed.

const (
	// sharedWithin is how long an urgent step waits for the shared session, before it opens one of its own. The present
	// step may be waiting for a commit which waits for the urgent one.
	sharedWithin = 100 * time.Millisecond
	// upkeepLockTimeout is how long a client that locks one of Quorate's tables holds up periodic work.
	upkeepLockTimeout = "3s"
)

// sharedSession is used by the goroutine that has put a token into turn.
type sharedSession struct {
	turn        chan struct{}
	conn        *pgx.Conn
	lockTimeout string // of conn; empty: it has none
}

// Periodic lends the shared session to work that nothing waits for.
func (d *Database) Periodic(ctx context.Context, step func(*pgx.Conn) error) error {
	select {
	case d.shared.turn <- struct{}{}:
		return d.inSharedTurn(ctx, upkeepLockTimeout, step)
	case <-ctx.Done():
		return fmt.Errorf("wait for a session: %w", ctx.Err())
	}
}

// urgently lends the shared session, or a new one if that stays busy.
func (d *Database) urgently(ctx context.Context, step func(*pgx.Conn) error) error {
	for patience := time.After(sharedWithin); ; patience = nil {
		select {
		case d.shared.turn <- struct{}{}:
			return d.inSharedTurn(ctx, "", step)
		case <-ctx.Done():
			return fmt.Errorf("wait for a session: %w", ctx.Err())
		case <-patience:
		}
		if conn, err := d.reopener.Open(ctx, purpose.Upkeep, nil); err == nil {
			defer pgsession.Close(conn)
			return step(conn)
		}
	}
}

// inSharedTurn runs a step with a lock_timeout, and ends the caller's turn.
func (d *Database) inSharedTurn(ctx context.Context, lockTimeout string, step func(*pgx.Conn) error) error {
	shared := &d.shared
	defer func() { <-shared.turn }()
	err := d.reopener.Renew(ctx, &shared.conn, purpose.Upkeep, func(context.Context, *pgx.Conn) error {
		shared.lockTimeout = ""
		return nil
	})
	if err != nil {
		return err
	}
	if shared.lockTimeout != lockTimeout {
		statement := "RESET lock_timeout"
		if lockTimeout != "" {
			statement = "SET lock_timeout = '" + lockTimeout + "'"
		}
		if _, err := shared.conn.Exec(ctx, statement); err != nil {
			if pgsession.Lost(err) { // the step meets that loss, and knows whether it may be repeated
				return step(shared.conn)
			}
			return err
		}
		shared.lockTimeout = lockTimeout
	}
	return step(shared.conn)
}

// Sample lends the Sampler and its session. If the session is another one than at the last call, moves of sequences
// may have gone unreported. A caller that also needs the shared session takes that first.
func (d *Database) Sample(ctx context.Context, step func(*sequence.Sampler, *pgx.Conn) error) error {
	select {
	case d.sampling <- struct{}{}:
		defer func() { <-d.sampling }()
	case <-ctx.Done():
		return fmt.Errorf("wait for a sample of the sequences: %w", ctx.Err())
	}
	if err := d.reopener.Renew(ctx, &d.samples, purpose.Sequences, d.sampler.Resume); err != nil {
		return err
	}
	return step(d.sampler, d.samples)
}

// renewSessions replaces the sessions that were ended together with the last stream, before a commit waits for them.
// A commit that opens the database again would keep them out.
func (d *Database) renewSessions(ctx context.Context) {
	err := d.Periodic(ctx, func(*pgx.Conn) error {
		return d.Sample(ctx, func(*sequence.Sampler, *pgx.Conn) error { return nil })
	})
	if err != nil && ctx.Err() == nil {
		d.Log.Debug("cannot replace the sessions yet", "err", err)
	}
}

// RestoreSequences moves some sequences past their marks and stored values, for a promotion. Replay rests meanwhile.
func (d *Database) RestoreSequences(ctx context.Context, conn *pgx.Conn, in sequence.Schemas) error {
	err := d.Sample(ctx, func(sampler *sequence.Sampler, _ *pgx.Conn) error { return sampler.ForgetUnmoved(ctx, conn, in) })
	if err != nil {
		return err
	}
	if err := sequence.Restore(ctx, conn, in); err != nil {
		return err
	}
	return catalog.TakeOverSequences(ctx, conn, catalog.Schemas(in))
}
