package catalog_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
	"quorate/test/eventually"
	"quorate/test/skip"
)

func open(t *testing.T, own *pgx.Conn, counter int64) {
	t.Helper()
	if err := catalog.OpenFence(ctx(t), own, "main", counter, 1); err != nil {
		t.Fatal(err)
	}
}

func closed(t *testing.T, own *pgx.Conn, counter int64) {
	t.Helper()
	if err := catalog.CloseFence(ctx(t), own, "main", counter, 1, 0); err != nil {
		t.Fatal(err)
	}
}

func TestFence(t *testing.T) {
	skip.Unless(t, skip.Quick)
	t.Parallel()
	s, own := installed(t)
	client := postgrestest.Connect(t, s, "postgres")
	postgrestest.Exec(t, own, "SET quorate.bookkeeping = on")
	postgrestest.Exec(t, own, "CREATE TABLE t (id int PRIMARY KEY)", "CREATE TABLE p (id int PRIMARY KEY) PARTITION BY RANGE (id)",
		"CREATE TABLE p1 PARTITION OF p FOR VALUES FROM (0) TO (100)", "CREATE ROLE app LOGIN", "GRANT ALL ON t, p, p1 TO app", "SELECT quorate.protect_all()",
		"CREATE TABLE tally (n int)", "INSERT INTO tally VALUES (0)")

	t.Run("a rehearsed opening leaves nothing", func(t *testing.T) {
		if err := catalog.RehearseOpening(ctx(t), own, "main"); err != nil {
			t.Fatal(err)
		}
		if o, err := catalog.ReadOpening(ctx(t), own, "main"); err != nil || o != (catalog.Opening{}) {
			t.Errorf("%+v, %v", o, err)
		}
	})
	t.Run("a term is recorded as it opens, or not at all", func(t *testing.T) {
		closed(t, own, 1)
		// A session that only read whether the fence is open blocks no other session.
		reader := postgrestest.Connect(t, s, "postgres")
		postgrestest.Exec(t, reader, "BEGIN", "TABLE quorate.open")
		horizon, err := catalog.Horizon(ctx(t), own)
		if err != nil {
			t.Fatal(err)
		}
		if next, err := catalog.Horizon(ctx(t), own); err != nil || next <= horizon {
			t.Errorf("transaction %d is new after %d, %v", next, horizon, err)
		}
		want := catalog.Opening{Counter: 1, Replica: 1, Horizon: horizon}
		if err := catalog.OpenTerm(ctx(t), own, "main", want); err != nil {
			t.Fatal(err)
		}
		postgrestest.Exec(t, reader, "TABLE quorate.open", "COMMIT")
		postgrestest.Exec(t, client, "INSERT INTO t VALUES (1)", "DELETE FROM t")
		if err := catalog.OpenTerm(ctx(t), own, "main", catalog.Opening{Counter: 0, Replica: 7, Horizon: horizon + 1}); !errors.Is(err, catalog.ErrStaleBallot) {
			t.Errorf("open at an older ballot: %v", err)
		}
		if o, err := catalog.ReadOpening(ctx(t), own, "main"); err != nil || o != want {
			t.Errorf("recorded %+v, %v; want %+v", o, err, want)
		}
	})
	t.Run("rr_older_than_lease", func(t *testing.T) {
		closed(t, own, 1)
		for _, level := range []string{"REPEATABLE READ", "SERIALIZABLE"} {
			postgrestest.Exec(t, client, "BEGIN ISOLATION LEVEL "+level, "SELECT count(*) FROM t")
			open(t, own, 2)
			refused(t, client, "25006", "INSERT INTO t VALUES (1)")
			postgrestest.Exec(t, client, "ROLLBACK", "INSERT INTO t VALUES (1)", "DELETE FROM t")
			// A transaction that saw the fence open must not write after it was closed,
			// not even after a newer term has opened it again.
			postgrestest.Exec(t, client, "BEGIN ISOLATION LEVEL "+level, "SELECT count(*) FROM t")
			closed(t, own, 2)
			refused(t, client, "25006", "INSERT INTO t VALUES (1)")
			postgrestest.Exec(t, client, "ROLLBACK")
		}
		open(t, own, 3)
		postgrestest.Exec(t, client, "BEGIN ISOLATION LEVEL REPEATABLE READ", "SELECT count(*) FROM t")
		open(t, own, 4)
		refused(t, client, "25006", "INSERT INTO t VALUES (1)")
		postgrestest.Exec(t, client, "ROLLBACK")
	})

	t.Run("older ballots move nothing", func(t *testing.T) {
		closed(t, own, 10)
		if err := catalog.OpenFence(ctx(t), own, "main", 9, 5); !errors.Is(err, catalog.ErrStaleBallot) {
			t.Errorf("open at an older ballot: %v", err)
		}
		if err := catalog.OpenFence(ctx(t), own, "main", 10, 0); !errors.Is(err, catalog.ErrStaleBallot) {
			t.Errorf("open at an older replica's ballot: %v", err)
		}
		refused(t, client, "25006", "INSERT INTO t VALUES (1)")
		open(t, own, 11)
		if err := catalog.CloseFence(ctx(t), own, "main", 10, 9, 0); !errors.Is(err, catalog.ErrStaleBallot) {
			t.Errorf("close at an older ballot: %v", err)
		}
		postgrestest.Exec(t, client, "INSERT INTO t VALUES (1)", "DELETE FROM t")
		if f, err := catalog.ReadFence(ctx(t), own, "main"); err != nil || f != (catalog.FenceState{Counter: 11, Replica: 1, Open: true}) {
			t.Errorf("fence is %+v, %v", f, err)
		}
	})

	t.Run("leaf_write", func(t *testing.T) {
		open(t, own, 20)
		postgrestest.Exec(t, client, "INSERT INTO p VALUES (1)", "INSERT INTO p1 VALUES (2)")
		closed(t, own, 20)
		for _, sql := range []string{"INSERT INTO p1 VALUES (3)", "UPDATE p1 SET id = 4", "DELETE FROM p1", "TRUNCATE p1", "INSERT INTO p VALUES (3)", "TRUNCATE p"} {
			refused(t, client, "25006", sql)
		}
	})

	t.Run("replica_role_ddl", func(t *testing.T) {
		open(t, own, 30)
		closed(t, own, 30)
		postgrestest.Exec(t, client, "SET session_replication_role = replica")
		refused(t, client, "25006", "INSERT INTO t VALUES (1)")
		refused(t, client, "25006", "CREATE TABLE r (id int)")
		open(t, own, 31)
		postgrestest.Exec(t, client, "CREATE TABLE r (id int)", "INSERT INTO r VALUES (1)")
		closed(t, own, 31)
		refused(t, client, "25006", "INSERT INTO r VALUES (1)")
		refused(t, client, "25006", "DROP TABLE r")
		postgrestest.Exec(t, client, "RESET session_replication_role")
	})

	t.Run("replay passes by its origin", func(t *testing.T) {
		replay := postgrestest.Connect(t, s, "postgres")
		postgrestest.Exec(t, own, "SELECT pg_replication_origin_create('quorate_x')")
		refused(t, replay, "25006", "INSERT INTO t VALUES (50)")
		postgrestest.Exec(t, replay, "SELECT set_config('quorate.sidecar', 'on', false), pg_replication_origin_session_setup('quorate_x')",
			"INSERT INTO t VALUES (50)", "CREATE TABLE replayed (id int)")
		refused(t, client, "25006", "INSERT INTO replayed VALUES (1)")
		postgrestest.Exec(t, replay, "DELETE FROM t WHERE id = 50", "DROP TABLE replayed")
	})

	t.Run("an ordinary role", func(t *testing.T) {
		app := postgrestest.Connect(t, s, "postgres")
		postgrestest.Exec(t, app, "SET ROLE app")
		refused(t, app, "25006", "INSERT INTO t VALUES (5)")
		open(t, own, 40)
		postgrestest.Exec(t, app, "INSERT INTO t VALUES (5)", "DELETE FROM p")
	})

	t.Run("switched off it comes back", func(t *testing.T) {
		open(t, own, 50)
		postgrestest.Exec(t, client, "ALTER TABLE t DISABLE TRIGGER quorate_fence", "ALTER TABLE t DISABLE TRIGGER ALL", "ALTER TABLE p1 ENABLE TRIGGER ALL")
		refused(t, client, "0A000", "DROP TRIGGER quorate_fence ON t")
		if n := query[int](t, own, "SELECT count(*)::int FROM quorate.unfenced WHERE relation::regclass::text <> 'tally'"); n != 0 {
			t.Errorf("%d tables without their fence", n)
		}
	})

	t.Run("closing ends writers and row lockers", func(t *testing.T) {
		open(t, own, 60)
		postgrestest.Exec(t, client, "INSERT INTO t VALUES (600)")
		var conns []*pgx.Conn
		for _, sql := range []string{"UPDATE t SET id = 601 WHERE id = 600", "UPDATE p SET id = id WHERE false", "SELECT FROM tally FOR UPDATE", "SELECT FROM t LIMIT 0", "UPDATE tally SET n = 1"} {
			c := postgrestest.Connect(t, s, "postgres")
			conns = append(conns, c)
			if sql == "UPDATE tally SET n = 1" { // a table without fence: found by its xid
				postgrestest.Exec(t, c, "SET lock_timeout = 100", "BEGIN", "SELECT pg_current_xact_id()")
				continue
			}
			postgrestest.Exec(t, c, "BEGIN", sql)
		}
		closed(t, own, 60)
		for i, wantGone := range []bool{true, true, true, false, true} {
			_, err := conns[i].Exec(context.Background(), "SELECT 1")
			if gone := err != nil; gone != wantGone {
				t.Errorf("session %d: %v", i, err)
			}
		}
		if n := query[int](t, own, "SELECT count(*)::int FROM t WHERE id = 601"); n != 0 {
			t.Error("the write of an ended session stands")
		}
	})

	t.Run("who is refused keeps his session", func(t *testing.T) {
		ctx, cancel := context.WithCancel(ctx(t))
		defer cancel()
		var clients sync.WaitGroup
		for range 2 {
			c := postgrestest.Connect(t, s, "postgres")
			clients.Go(func() {
				for ctx.Err() == nil {
					if _, err := c.Exec(context.Background(), "UPDATE t SET id = id WHERE false"); c.IsClosed() {
						t.Errorf("the session of a refused client ended: %v", err)
						return
					}
				}
			})
		}
		for counter := int64(61); counter < 69; counter++ {
			open(t, own, counter)
			if err := catalog.CloseFence(ctx, own, "main", counter, 1, 5*time.Second); err != nil {
				t.Fatal(err)
			}
		}
		cancel()
		clients.Wait()
	})

	t.Run("closing waits for those who end in time", func(t *testing.T) {
		open(t, own, 70)
		c := postgrestest.Connect(t, s, "postgres")
		postgrestest.Exec(t, c, "BEGIN", "INSERT INTO t VALUES (700)")
		watcher, closer, closing := postgrestest.Connect(t, s, "postgres"), own.PgConn().PID(), make(chan error, 1)
		go func() { closing <- catalog.CloseFence(ctx(t), own, "main", 70, 1, time.Minute) }()
		// The writer outlasts one attempt to close the fence, and commits during the next.
		attempts := map[time.Time]bool{}
		eventually.True(t, time.Minute, "a second attempt that waits for the writer", func() bool {
			var begun time.Time
			if watcher.QueryRow(ctx(t), "SELECT query_start FROM pg_stat_activity WHERE pid = $1 AND wait_event_type = 'Lock'", closer).Scan(&begun) == nil {
				attempts[begun] = true
			}
			return len(attempts) > 1
		})
		postgrestest.Exec(t, c, "COMMIT")
		if err := <-closing; err != nil {
			t.Fatal(err)
		}
		if n := query[int](t, own, "SELECT count(*)::int FROM t WHERE id = 700"); n != 1 {
			t.Error("the transaction in flight was not let through")
		}
	})
	t.Run("a transaction passes once, and only an open fence", func(t *testing.T) {
		open(t, own, 80)
		postgrestest.Exec(t, own, "BEGIN READ WRITE", "SELECT setval('quorate.opened_below', 1, false)", "COMMIT") // without the short cut
		app := postgrestest.Connect(t, s, "postgres")
		postgrestest.Exec(t, app, "SET ROLE app", "BEGIN ISOLATION LEVEL REPEATABLE READ", "INSERT INTO t VALUES (1)", "INSERT INTO t VALUES (2)")
		passed := func(conn *pgx.Conn) bool {
			return query[bool](t, conn, "SELECT current_setting('backtrace_functions') = 'quorate_passed'")
		}
		if !passed(app) {
			t.Error("a transaction is checked at each statement")
		}
		postgrestest.Exec(t, app, "ROLLBACK")
		if passed(app) {
			t.Error("the next transaction is not checked")
		}
		// With the savepoint goes the lock on quorate.open, and so must the mark.
		postgrestest.Exec(t, app, "BEGIN ISOLATION LEVEL REPEATABLE READ", "SAVEPOINT s", "INSERT INTO t VALUES (1)", "INSERT INTO t VALUES (2)", "ROLLBACK TO s")
		if passed(app) {
			t.Error("the mark has outlasted its savepoint")
		}
		postgrestest.Exec(t, app, "ROLLBACK", "BEGIN ISOLATION LEVEL REPEATABLE READ", "SELECT 1 FROM t")
		// The lock on the short cut's sequence stays, at every level, so the fence does not close beside such a transaction.
		undone := postgrestest.Connect(t, s, "postgres")
		postgrestest.Exec(t, undone, "BEGIN ISOLATION LEVEL REPEATABLE READ", "SAVEPOINT s", "DELETE FROM t WHERE id = -1", "ROLLBACK TO s")
		closed(t, own, 81)
		refused(t, undone, "57P01", "INSERT INTO t VALUES (1)")
		refused(t, app, "25006", "INSERT INTO t VALUES (1)")
		postgrestest.Exec(t, app, "ROLLBACK")
		refused(t, app, "42501", "SET backtrace_functions = 'quorate_passed'")
		refused(t, app, "42501", "CREATE FUNCTION pg_temp.f() RETURNS void LANGUAGE sql SET backtrace_functions = 'quorate_passed' AS 'INSERT INTO t VALUES (1)'")

		open(t, own, 82)
		postgrestest.Exec(t, client, "SET backtrace_functions = 'errfinish'", "BEGIN", "INSERT INTO t VALUES (1)")
		if got := query[string](t, client, "SHOW backtrace_functions"); got != "errfinish" {
			t.Errorf("an operator's setting became %q", got)
		}
		postgrestest.Exec(t, client, "ROLLBACK", "RESET backtrace_functions")
	})
}

// TestShortCutOfFence writes past an open fence without a look at quorate.open.
func TestShortCutOfFence(t *testing.T) {
	t.Parallel()
	s, own := installed(t)
	client := postgrestest.Connect(t, s, "postgres")
	open(t, own, 1)
	postgrestest.Exec(t, client, "CREATE TABLE t (id int)", "BEGIN", "INSERT INTO t VALUES (1)")
	const looked = "SELECT coalesce(string_agg(relation::regclass::text, ' '), '') FROM pg_locks WHERE pid = pg_backend_pid() AND relation::regclass::text LIKE 'quorate.open%'"
	if got := query[string](t, client, looked); got != "quorate.opened" {
		t.Errorf("the first write has looked into %q", got)
	}
	postgrestest.Exec(t, client, "COMMIT")
	for _, level := range []string{"REPEATABLE READ", "SERIALIZABLE"} {
		postgrestest.Exec(t, client, "BEGIN ISOLATION LEVEL "+level, "INSERT INTO t VALUES (1)")
		if got := query[string](t, client, looked); !slices.Equal(slices.Sorted(strings.FieldsSeq(got)), []string{"quorate.opened", "quorate.opened_below"}) {
			t.Errorf("the first write under %s has looked into %q", level, got)
		}
		postgrestest.Exec(t, client, "COMMIT")
	}

	// A snapshot from before the opening may not write, also in a transaction that has begun afterwards.
	importer := postgrestest.Connect(t, s, "postgres")
	closed(t, own, 2)
	postgrestest.Exec(t, client, "BEGIN ISOLATION LEVEL REPEATABLE READ")
	old := query[string](t, client, "SELECT pg_export_snapshot()")
	open(t, own, 3)
	postgrestest.Exec(t, importer, "INSERT INTO t VALUES (2)", "BEGIN ISOLATION LEVEL REPEATABLE READ", "SET TRANSACTION SNAPSHOT '"+old+"'")
	for _, conn := range []*pgx.Conn{importer, client} {
		refused(t, conn, "25006", "INSERT INTO t VALUES (2)")
		postgrestest.Exec(t, conn, "ROLLBACK")
	}

	// An earlier version closes the fence, and is then upgraded.
	postgrestest.Exec(t, own, "SET default_transaction_read_only = off", "TRUNCATE quorate.open")
	if err := catalog.Install(ctx(t), own, catalog.Options{ClusterID: "c", Region: "r1", Level: catalog.LevelMax}); err != nil {
		t.Fatal(err)
	}
	refused(t, client, "25006", "INSERT INTO t VALUES (3)")
	open(t, own, 4)
	if err := catalog.Install(ctx(t), own, catalog.Options{ClusterID: "c", Region: "r1", Level: catalog.LevelMax}); err != nil {
		t.Fatal(err)
	}
	postgrestest.Exec(t, client, "BEGIN", "INSERT INTO t VALUES (4)")
	if got := query[string](t, client, looked); got != "quorate.opened" {
		t.Errorf("the first write after an upgrade has looked into %q", got)
	}
	postgrestest.Exec(t, client, "COMMIT")
	postgrestest.Exec(t, own, "SET quorate.bookkeeping = on", "SET allow_system_table_mods = on", "SELECT quorate.show_to_dumps()", "DROP SCHEMA quorate CASCADE")
	postgrestest.Exec(t, client, "INSERT INTO t VALUES (5)")
}

func TestFenceAfterRestart(t *testing.T) {
	skip.Unless(t, skip.Quick)
	t.Parallel()
	s, own := installed(t)
	for _, how := range []string{"crash", "clean restart"} {
		t.Run("fence_after_"+how, func(t *testing.T) {
			own = sidecar(t, s)
			open(t, own, 5)
			client := postgrestest.Connect(t, s, "postgres")
			postgrestest.Exec(t, client, "CREATE TABLE IF NOT EXISTS t (id int)", "INSERT INTO t VALUES (1)", "CHECKPOINT")
			var err error
			if how == "crash" {
				err = s.Kill(ctx(t))
			} else {
				err = s.Stop(ctx(t), syscall.SIGINT)
			}
			if err != nil {
				t.Fatal(err)
			}
			if _, err := s.Start(ctx(t)); err != nil {
				t.Fatal(err)
			}
			client = postgrestest.Connect(t, s, "postgres")
			refused(t, client, "25006", "INSERT INTO t VALUES (2)")
			own = sidecar(t, s)
			if err := catalog.OpenFence(ctx(t), own, "main", 4, 1); !errors.Is(err, catalog.ErrStaleBallot) {
				t.Errorf("open at an older ballot: %v", err)
			}
			open(t, own, 5)
			postgrestest.Exec(t, client, "INSERT INTO t VALUES (2)")
		})
	}
}

// Closing the fence locks every sequence that its table owns. A session that holds only one of them, as an early
// commit in a shard does, must not keep the fence open for ever.
func TestFenceClosesBesideHoldersOfItsSequences(t *testing.T) {
	t.Parallel()
	s, own := installed(t)
	sequences := query[[]string](t, own, `SELECT array_agg(d.objid::regclass::text) FROM pg_depend d JOIN pg_sequence q ON q.seqrelid = d.objid
		WHERE d.refobjid = 'quorate.open'::regclass`)
	if len(sequences) < 3 {
		t.Fatalf("the fence owns only %v", sequences)
	}
	for i, sequence := range sequences {
		holder := postgrestest.Connect(t, s, "postgres")
		postgrestest.Exec(t, holder, "BEGIN", "SELECT pg_sequence_last_value('"+sequence+"')")
		closed(t, own, int64(i+1))
		if holder.Ping(ctx(t)) == nil {
			t.Errorf("the session that holds %s goes on", sequence)
		}
	}
}
