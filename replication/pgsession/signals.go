package pgsession

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"quorate/tick"
)

// No session is signalled twice. One that was waiting for synchronous replication has no client any more and reads its
// standard input, where PostgreSQL exits from within the signal handler. A second signal then interrupts the exit of
// the first, at worst while that holds a lock of the C library: the process hangs, its client with it, and the server
// cannot be shut down.
//
// So Terminate claims a session before it sends the signal. It holds no lock while a query runs, because that query may
// wait for a catalog, and the caller that could end the catalog's holder would then wait too.

const (
	// signalledCheckEvery is the interval after which a session is forgotten if it has ended.
	signalledCheckEvery = time.Hour
	// claimFor is how long a claim keeps other callers from a session. The claimant may be waiting for that session's lock.
	claimFor = 2 * time.Second
)

// signalBook records the sessions that this process has signalled or is about to, by their Name.
type signalBook struct {
	mu      sync.Mutex
	sent    map[string]time.Time // when each was last known to run
	claimed map[string]time.Time // when each was claimed
}

var signals = signalBook{sent: map[string]time.Time{}, claimed: map[string]time.Time{}}

// Names is a list of sessions, by their Name.
type Names []string

// Has reports whether the list has a session.
func (n Names) Has(session string) bool { return slices.Contains(n, session) }

// Array returns the list as the text of an SQL array. A Name needs no quotes there.
func (n Names) Array() string { return "{" + strings.Join(n, ",") + "}" }

// Signalled returns the sessions that this process has terminated. Each had its signal before the call.
func Signalled() Names {
	signals.mu.Lock()
	defer signals.mu.Unlock()
	return slices.AppendSeq(Names{}, maps.Keys(signals.sent))
}

// IsSignalled reports whether this process has terminated a session. If a signal may be on its way, it waits for the outcome.
func IsSignalled(ctx context.Context, session string) (bool, error) {
	for {
		signals.mu.Lock()
		_, sent := signals.sent[session]
		_, claimed := signals.claimed[session]
		signals.mu.Unlock()
		if sent || !claimed {
			return sent, nil
		}
		if err := tick.Sleep(ctx, time.Millisecond); err != nil {
			return false, err
		}
	}
}

// claim returns those of some sessions that the caller may signal. It must release them afterwards.
func (b *signalBook) claim(sessions Names) (granted Names) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, session := range sessions {
		_, sent := b.sent[session]
		if at, claimed := b.claimed[session]; !sent && (!claimed || time.Since(at) > claimFor) {
			b.claimed[session] = time.Now()
			granted = append(granted, session)
		}
	}
	return granted
}

// release ends the claims on some sessions, and records which of them have got their signal.
func (b *signalBook) release(claimed, sent Names) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, session := range sent {
		b.sent[session] = time.Now()
	}
	for _, session := range claimed {
		delete(b.claimed, session)
	}
}

// forgetEnded bounds the book: it removes the sessions that were signalled long ago and have ended.
func (b *signalBook) forgetEnded(ctx context.Context, conn *pgconn.PgConn) error {
	isDue := func(seen time.Time) bool { return time.Since(seen) > signalledCheckEvery }
	b.mu.Lock()
	due := slices.ContainsFunc(slices.Collect(maps.Values(b.sent)), isDue)
	b.mu.Unlock()
	if !due {
		return nil
	}
	results, err := conn.Exec(ctx, "SELECT "+Name+" FROM pg_catalog.pg_stat_get_activity(NULL) t").ReadAll()
	if err != nil {
		return fmt.Errorf("list the sessions: %w", err)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, row := range results[0].Rows {
		if _, sent := b.sent[string(row[0])]; sent {
			b.sent[string(row[0])] = time.Now()
		}
	}
	maps.DeleteFunc(b.sent, func(_ string, seen time.Time) bool { return isDue(seen) })
	return nil
}
