package pgsession

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
)

// No session is signalled twice. One that was waiting for synchronous replication has no client any more and reads its
// standard input, where PostgreSQL exits from within the signal handler. A second signal then interrupts the exit of
// the first, at worst while that holds a lock of the C library: the process hangs, its client with it, and the server
// cannot be shut down.

// Signalled are the sessions that this process has terminated, by their Name.
type Signalled struct {
	seen map[string]time.Time // when each was last known to run
}

var (
	signalled     = Signalled{seen: make(map[string]time.Time)}
	signalledTurn = make(chan struct{}, 1) // holds a token while signalled is in use
)

// signalledCheckEvery is the interval after which a session is forgotten if it has ended.
const signalledCheckEvery = time.Hour

// WithSignalled calls f while no other caller terminates a session. f terminates only sessions that are not in the
// set, and adds them. conn is idle, and sees all sessions of the server.
func WithSignalled(ctx context.Context, conn *pgconn.PgConn, f func(*Signalled) error) error {
	select {
	case signalledTurn <- struct{}{}:
		defer func() { <-signalledTurn }()
	case <-ctx.Done():
		return ctx.Err()
	}
	if err := signalled.forgetEnded(ctx, conn); err != nil {
		return err
	}
	return f(&signalled)
}

// Has reports whether a session has its signal.
func (s *Signalled) Has(session string) bool { return !s.seen[session].IsZero() }

// Add records that a session has its signal.
func (s *Signalled) Add(session string) { s.seen[session] = time.Now() }

// Names returns all sessions of the set.
func (s *Signalled) Names() []string { return slices.AppendSeq([]string{}, maps.Keys(s.seen)) }

func (s *Signalled) forgetEnded(ctx context.Context, conn *pgconn.PgConn) error {
	due := func(_ string, seen time.Time) bool { return time.Since(seen) > signalledCheckEvery }
	if !slices.ContainsFunc(s.Names(), func(session string) bool { return due(session, s.seen[session]) }) {
		return nil
	}
	results, err := conn.Exec(ctx, "SELECT "+Name+" FROM pg_catalog.pg_stat_get_activity(NULL) t").ReadAll()
	if err != nil {
		return fmt.Errorf("list the sessions: %w", err)
	}
	running := make(map[string]time.Time)
	for _, row := range results[0].Rows {
		if session := string(row[0]); s.Has(session) {
			running[session] = time.Now()
		}
	}
	maps.DeleteFunc(s.seen, due)
	maps.Copy(s.seen, running)
	return nil
}
