package catalog_test

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
	"quorate/test/eventually"
)

// A region that may go on leading ends no session for a fence that it cannot close in time, and
// none that waits in COMMIT.
func TestYieldFence(t *testing.T) {
	s, own := installed(t)
	open(t, own, 1)
	committing, writing := postgrestest.Connect(t, s, "postgres"), postgrestest.Connect(t, s, "postgres")
	postgrestest.Exec(t, committing, "CREATE TABLE t (id int)")
	postgrestest.Exec(t, own, "SET synchronous_commit = local", "SET default_transaction_read_only = off")
	postgrestest.Exec(t, own, "ALTER SYSTEM SET synchronous_standby_names = 'nobody'", "SELECT pg_reload_conf()")
	postgrestest.Exec(t, writing, "SET synchronous_commit = local", "BEGIN", "INSERT INTO t VALUES (1)")
	committed := make(chan error, 1)
	var released atomic.Bool
	go func() {
		for { // the first ones may come before the setting is in force, and not wait
			if _, err := committing.Exec(t.Context(), "INSERT INTO t VALUES (2)"); err != nil || released.Load() {
				committed <- err
				return
			}
		}
	}()
	eventually.True(t, time.Minute, "the commit waits", func() bool {
		return query[int](t, own, "SELECT count(*)::int FROM pg_stat_activity WHERE wait_event = 'SyncRep'") != 0
	})
	patience := func(until time.Duration) catalog.Patience {
		return catalog.Patience{Ends: time.Now().Add(200 * time.Millisecond), Until: time.Now().Add(until)}
	}

	looks, cfg := &lateLooks{}, own.Config()
	cfg.Tracer = looks
	yielding, err := pgx.ConnectConfig(ctx(t), cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer yielding.Close(ctx(t))
	postgrestest.Exec(t, yielding, "SET synchronous_commit = local", "SET default_transaction_read_only = off")
	short := patience(1500 * time.Millisecond)
	looks.after = short.Until
	err = catalog.YieldFence(ctx(t), yielding, "main", 1, 1, short)
	if busy, ok := errors.AsType[*catalog.BusyError](err); !ok || *busy != (catalog.BusyError{Open: 2, Committing: 1}) {
		t.Fatalf("a commit is in flight: %v", err)
	}
	if looks.all == 0 || looks.late > 1 {
		t.Errorf("it looked %d times at who is in the way, %d times after its patience had ended", looks.all, looks.late)
	}
	postgrestest.Exec(t, writing, "INSERT INTO t VALUES (3)", "COMMIT", "BEGIN", "INSERT INTO t VALUES (4)")
	released.Store(true)
	postgrestest.Exec(t, own, "ALTER SYSTEM RESET synchronous_standby_names", "SELECT pg_reload_conf()")
	if err := <-committed; err != nil {
		t.Errorf("the commit in flight: %v", err)
	}

	if has, err := catalog.HasWriters(ctx(t), own); !has || err != nil {
		t.Errorf("a transaction has written: %t, %v", has, err)
	}
	if err := catalog.YieldFence(ctx(t), own, "main", 1, 1, patience(time.Minute)); err != nil {
		t.Fatalf("only a long transaction is in the way: %v", err)
	}
	if _, err := writing.Exec(ctx(t), "COMMIT"); err == nil {
		t.Error("a transaction outlives the fence that it had passed")
	}
	refused(t, committing, "25006", "INSERT INTO t VALUES (5)")
	if has, err := catalog.HasWriters(ctx(t), own); has || err != nil {
		t.Errorf("after all have ended: %t, %v", has, err)
	}
	open(t, own, 1)
	postgrestest.Exec(t, committing, "INSERT INTO t VALUES (6)")
}

// lateLooks counts how often a connection has counted the sessions that hold a fence: once in each
// attempt to close it.
type lateLooks struct {
	after     time.Time
	looking   bool
	all, late int
}

func (l *lateLooks) TraceQueryStart(ctx context.Context, _ *pgx.Conn, query pgx.TraceQueryStartData) context.Context {
	l.looking = strings.Contains(query.SQL, "FILTER (WHERE waits)")
	return ctx
}

func (l *lateLooks) TraceQueryEnd(context.Context, *pgx.Conn, pgx.TraceQueryEndData) {
	if !l.looking {
		return
	}
	if l.all++; time.Now().After(l.after) {
		l.late++
	}
}
