package ahead

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/pgsession"
	"quorate/tick"
)

// The pause between attempts to drop hidden indexes doubles while their tables are in use.
const (
	dropPauseMin = time.Second
	dropPauseMax = time.Minute
)

// inherit takes over from an earlier process, whose builds the server would continue.
func (b *Builder) inherit(ctx context.Context) error {
	return b.withConn(ctx, func(conn *pgx.Conn) error {
		builds, err := pgsession.Terminate(ctx, conn.PgConn(), pgsession.Termination{Reason: pgsession.ForSidecar, Caution: pgsession.Never, Wait: endWithin,
			Of: `SELECT a.pid FROM pg_stat_activity a WHERE a.application_name = current_setting('application_name') AND a.usename = session_user
				AND a.datname = current_database() AND a.backend_type = 'client backend'`})
		found := len(builds) > 0
		if err == nil && !found {
			err = conn.QueryRow(ctx, "SELECT EXISTS (SELECT FROM quorate.hidden_indexes('{}'))").Scan(&found)
		}
		if err != nil {
			return fmt.Errorf("look for earlier index builds: %w", err)
		}
		if !found {
			return nil
		}
		b.leftovers.Add(1)
		return retire(ctx, conn, nil)
	})
}

// EndAll gives up all builds, and takes their indexes out of use. It does not wait for their removal.
// Replay has no open transaction.
func (b *Builder) EndAll(ctx context.Context, why string) error {
	if !b.HasIndexes() {
		return nil
	}
	b.changing.Lock()
	defer b.changing.Unlock()
	b.GiveUp(why, All)
	return b.withConn(ctx, func(conn *pgx.Conn) error { return retire(ctx, conn, nil) })
}

// NoteLeftover has Run drop an index that the caller's open transaction has hidden. That transaction
// holds the lock of quorate.retire_hidden, so Run does not miss the index.
func (b *Builder) NoteLeftover() { b.leftovers.Add(1) }

// Run drops the indexes of builds that were given up. When ctx ends it ends all builds.
func (b *Builder) Run(ctx context.Context) {
	for pause := dropPauseMin; ; {
		select {
		case <-ctx.Done():
			last, cancel := context.WithTimeout(context.WithoutCancel(ctx), endWithin)
			defer cancel()
			_ = b.EndAll(last, "replay has ended") // the server may be gone, and the next Builder does the same
			return
		case <-tick.After(pause):
		}
		err := b.dropLeftovers(ctx)
		if err == nil {
			pause = dropPauseMin
		} else if ctx.Err() == nil {
			b.cfg.Logger.Info("cannot drop the index of a build that was given up, retrying", "err", pgsession.RedactError(err))
			pause = min(2*pause, dropPauseMax)
		}
	}
}

// dropLeftovers waits only briefly for a table, because its readers and writers queue behind the request.
func (b *Builder) dropLeftovers(ctx context.Context) error {
	count := b.leftovers.Load()
	if count == 0 {
		return nil
	}
	b.changing.Lock()
	defer b.changing.Unlock()
	kept := b.Kept()
	err := b.withConn(ctx, func(conn *pgx.Conn) error {
		if _, err := conn.Exec(ctx, "SET lock_timeout = '100ms'; SET deadlock_timeout = '50ms'"); err != nil {
			return err
		}
		if err := retire(ctx, conn, kept); err != nil {
			return err
		}
		_, err := conn.Exec(ctx, "SELECT quorate.drop_hidden($1)", kept)
		return err
	})
	if err == nil {
		b.leftovers.Add(-count)
	}
	return err
}

func retire(ctx context.Context, conn *pgx.Conn, kept []string) error {
	if _, err := conn.Exec(ctx, "SELECT quorate.retire_hidden($1)", kept); err != nil {
		return fmt.Errorf("take the indexes of ended builds out of use: %w", err)
	}
	return nil
}

func (b *Builder) withConn(ctx context.Context, f func(*pgx.Conn) error) error {
	conn, err := b.cfg.Connect(ctx)
	if err != nil {
		return err
	}
	defer pgsession.Close(conn)
	if _, err := conn.Exec(ctx, "SET synchronous_commit = local; SET default_transaction_isolation = 'read committed'; SET lock_timeout = '5s'"); err != nil {
		return err
	}
	return f(conn)
}
