package catalog_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
	"quorate/test/eventually"
	"quorate/tick"
)

// A region that may go on leading ends no session unless it is forced, and none that is in COMMIT.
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

	looks, cfg := &lateLooks{}, own.Config()
	cfg.Tracer = looks
	yielding, err := pgx.ConnectConfig(ctx(t), cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer yielding.Close(ctx(t))
	postgrestest.Exec(t, yielding, "SET synchronous_commit = local", "SET default_transaction_read_only = off")
	short := catalog.Patience{Until: time.Now().Add(1500 * time.Millisecond)}
	looks.after = short.Until
	err = catalog.YieldFence(ctx(t), yielding, "main", 1, 1, short)
	if busy, ok := errors.AsType[*catalog.BusyError](err); !ok || *busy != (catalog.BusyError{Open: 2, Committing: 1}) {
		t.Fatalf("a commit is in flight: %v", err)
	}
	if looks.all == 0 || looks.late > 1 {
		t.Errorf("it looked %d times at who is in the way, %d times after its patience had ended", looks.all, looks.late)
	}
	postgrestest.Exec(t, writing, "INSERT INTO t VALUES (3)", "COMMIT", "BEGIN", "INSERT INTO t VALUES (4)")
	err = catalog.YieldFence(ctx(t), own, "main", 1, 1, forced(own))
	if busy, ok := errors.AsType[*catalog.BusyError](err); !ok || *busy != (catalog.BusyError{Open: 1, Committing: 1}) {
		t.Fatalf("by force, only the commit is left: %v", err)
	}
	writing = postgrestest.Connect(t, s, "postgres")
	postgrestest.Exec(t, writing, "BEGIN", "INSERT INTO t VALUES (4)")
	released.Store(true)
	postgrestest.Exec(t, own, "ALTER SYSTEM RESET synchronous_standby_names", "SELECT pg_reload_conf()")
	if err := <-committed; err != nil {
		t.Errorf("the commit in flight: %v", err)
	}

	if has, err := catalog.HasWriters(ctx(t), own); !has || err != nil {
		t.Errorf("a transaction has written: %t, %v", has, err)
	}
	if err := catalog.YieldFence(ctx(t), own, "main", 1, 1, forced(own)); err != nil {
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

// forced is the patience of a forced transfer whose open transactions have had their time.
func forced(own *pgx.Conn) catalog.Patience {
	return catalog.Patience{Until: time.Now().Add(2 * time.Second), Connect: func(ctx context.Context) (*pgx.Conn, error) { return pgx.ConnectConfig(ctx, own.Config()) }}
}

// Transactions end and begin all the time, and some always last longer than an attempt.
func TestForcedYieldAmongOverlappingTransactions(t *testing.T) {
	s, own := installed(t)
	open(t, own, 1)
	client := postgrestest.Connect(t, s, "postgres")
	postgrestest.Exec(t, client, "CREATE TABLE t (id int)", `CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(1); RETURN NULL; END'`,
		"CREATE CONSTRAINT TRIGGER slow AFTER INSERT ON t DEFERRABLE INITIALLY DEFERRED FOR EACH ROW WHEN (NEW.id = 0) EXECUTE FUNCTION slow()")
	working, stop := context.WithCancel(t.Context())
	var jobs sync.WaitGroup
	defer jobs.Wait()
	defer stop()
	for i := range 12 {
		jobs.Go(func() {
			for tick.Sleep(working, time.Duration(i+1)*20*time.Millisecond) == nil {
				if conn, err := pgx.ConnectConfig(working, client.Config()); err == nil {
					_, _ = conn.Exec(working, fmt.Sprintf("BEGIN; INSERT INTO t VALUES (1); SELECT pg_sleep(%d / 4.0); COMMIT", 1+i*i)) // most are ended or refused
					conn.Close(context.Background())
				}
			}
		})
	}
	eventually.True(t, time.Minute, "the jobs run", func() bool {
		return query[int](t, own, "SELECT count(*)::int FROM pg_stat_activity WHERE wait_event = 'PgSleep'") >= 9
	})
	postgrestest.Exec(t, client, "BEGIN", "INSERT INTO t VALUES (0)")
	committed := make(chan error, 1)
	go func() {
		_, err := client.Exec(t.Context(), "commit")
		committed <- err
	}()
	eventually.True(t, time.Minute, "the commit has begun", func() bool {
		return query[int](t, own, "SELECT count(*)::int FROM pg_stat_activity WHERE query = 'commit'") != 0
	})
	if err := catalog.YieldFence(ctx(t), own, "main", 1, 1, forced(own)); err != nil {
		t.Errorf("open transactions have kept the fence open: %v", err)
	}
	if err := <-committed; err != nil {
		t.Errorf("a COMMIT that ran its deferred trigger was ended: %v", err)
	}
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
