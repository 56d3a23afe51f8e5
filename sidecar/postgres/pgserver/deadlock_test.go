package pgserver

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/sidecar/host/config"
	"quorate/test/eventually"
)

// The sidecar's walsenders wait for three sessions. The one that waits in COMMIT is
// terminated, and VACUUM goes on; the one that still works while it holds its lock is left
// alone.
func TestDeadlocks(t *testing.T) {
	server := postgrestest.Start(t, map[string]string{"synchronous_standby_names": "nobody"})
	admin, atWork, waits := postgrestest.Connect(t, server, "postgres"), postgrestest.Connect(t, server, "postgres"), postgrestest.Connect(t, server, "postgres")
	vacuum := postgrestest.Connect(t, server, "postgres")
	postgrestest.Exec(t, admin, "SET synchronous_commit = local", "CREATE TABLE one ()", "CREATE TABLE other ()", "CREATE TABLE third ()")
	postgrestest.Exec(t, atWork, "BEGIN", "LOCK one")
	postgrestest.Exec(t, waits, "BEGIN", "LOCK other", "INSERT INTO other DEFAULT VALUES")
	committed := make(chan error, 1)
	go func() {
		_, err := waits.Exec(context.Background(), "COMMIT")
		committed <- err
	}()
	vacuumed := make(chan error, 1)
	go func() {
		_, err := vacuum.Exec(context.Background(), " vacuum FULL third")
		vacuumed <- err
	}()
	for _, table := range []string{"one", "other", "third"} {
		cfg, err := pgconn.ParseConfig(server.DSN("postgres"))
		if err != nil {
			t.Fatal(err)
		}
		cfg.RuntimeParams["replication"], cfg.RuntimeParams["application_name"] = "database", "quorate"
		walsender, err := pgconn.ConnectConfig(t.Context(), cfg)
		if err != nil {
			t.Fatal(err)
		}
		defer walsender.Close(context.Background())
		read := walsender.Exec(t.Context(), "SELECT FROM "+table)
		defer read.Close()
	}
	eventually.True(t, time.Minute, "five sessions wait", func() bool {
		var blocked int
		err := admin.QueryRow(t.Context(), "SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'walsender' AND wait_event_type = 'Lock' OR wait_event = 'SyncRep'").Scan(&blocked)
		if err != nil {
			t.Fatal(err)
		}
		return blocked >= 5
	})
	stop := breakDeadlocks(t, server.DSN("postgres"))
	if err := <-committed; err == nil {
		t.Error("a COMMIT that no standby confirmed returned success")
	}
	if err := <-vacuumed; err != nil {
		t.Errorf("VACUUM FULL: %v", err)
	}
	stop()
	if _, err := atWork.Exec(t.Context(), "ROLLBACK"); err != nil {
		t.Error(fmt.Errorf("a session that was at work was ended: %w", err))
	}
}

// A sidecar that was restarted while VACUUM FULL waits in COMMIT cannot connect before that ends,
// or not read its own tables.
func TestDeadlockWithoutAStream(t *testing.T) {
	for _, table := range []string{"pg_attribute", "opening"} {
		t.Run(table, func(t *testing.T) { testDeadlockWithoutAStream(t, table) })
	}
}

func testDeadlockWithoutAStream(t *testing.T, table string) {
	server := postgrestest.Start(t, map[string]string{"synchronous_standby_names": "nobody"})
	admin := postgrestest.Connect(t, server, "postgres")
	postgrestest.Exec(t, admin, "SET synchronous_commit = local", "CREATE DATABASE app")
	vacuum := postgrestest.Connect(t, server, "app")
	postgrestest.Exec(t, vacuum, "SET LOCAL synchronous_commit = local; CREATE TABLE opening (id int)")
	vacuumed := make(chan error, 1)
	go func() {
		_, err := vacuum.Exec(context.Background(), "VACUUM FULL "+table)
		vacuumed <- err
	}()
	eventually.True(t, time.Minute, "the commit waits", func() bool {
		var waits bool
		if err := admin.QueryRow(t.Context(), "SELECT EXISTS (SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep')").Scan(&waits); err != nil {
			t.Fatal(err)
		}
		return waits
	})
	breakDeadlocks(t, server.DSN("app"))
	postgrestest.Exec(t, postgrestest.Connect(t, server, "app"), "SET application_name = 'quorate control'", "SET lock_timeout = '1min'", "SELECT FROM opening")
	if err := <-vacuumed; err != nil {
		t.Errorf("VACUUM FULL: %v", err)
	}
}

// The check is skipped only on an answer of the present tick.
func TestDeadlockCheckNeedsAFreshAnswer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := &Server{common: &common{commits: make(chan commitsSeen, 1)}}
		want := func(when string, skips bool) {
			t.Helper()
			if db.noCommitWaits(t.Context()) != skips {
				t.Errorf("%s: the check is skipped: %v", when, !skips)
			}
		}
		want("without an answer", false)
		db.NoteCommits(time.Now().Add(-deadlocksEvery), false)
		want("with the answer of the tick before", false)
		db.NoteCommits(time.Now(), false)
		db.NoteCommits(time.Now(), true)
		want("while a commit waits", false)
		db.NoteCommits(time.Now().Add(-deadlocksEvery), true)
		time.AfterFunc(seenWithin/2, func() { db.NoteCommits(time.Now(), false) })
		want("while none does", true)
		want("with that answer used up", false)
	})
}

// A commit that waits with a lock on a catalog of database postgres keeps every new session out of it, also that of the check.
func TestDeadlockInTheMaintenanceDatabase(t *testing.T) {
	s := postgrestest.Start(t, nil)
	client := postgrestest.Connect(t, s, "postgres")
	postgrestest.Exec(t, client, "CREATE DATABASE app")
	observer := postgrestest.Connect(t, s, "app")
	postgrestest.RequireStandby(t, client, "quorate")
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	vacuumed := make(chan error, 1)
	go func() {
		_, err := client.Exec(ctx, "VACUUM FULL pg_class")
		vacuumed <- err
	}()
	eventually.NoError(t, time.Minute, "VACUUM waits in its commit", func(ctx context.Context) error {
		return observer.QueryRow(ctx, "SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep'").Scan()
	})
	breakDeadlocks(t, s.DSN("app"))
	if err := <-vacuumed; err != nil {
		t.Errorf("VACUUM has not gone on: %v", err)
	}
}

// A client that holds such a lock gives way to a change of role, although the check cannot run in that database.
func TestBlockerInTheMaintenanceDatabase(t *testing.T) {
	t.Parallel()
	s := postgrestest.Start(t, nil)
	holder := postgrestest.Connect(t, s, "postgres")
	postgrestest.Exec(t, holder, "BEGIN", "LOCK pg_proc")
	breakDeadlocksFor(t, s.DSN("postgres"), roleChange{})
	eventually.True(t, time.Minute, "the holder's session ends", func() bool { return holder.Ping(t.Context()) != nil })
}

// roleChange is the Urgency of a region whose role changes.
type roleChange struct{}

func (roleChange) ChangesRole() bool          { return true }
func (roleChange) VetsFor(time.Duration) bool { return false }

// breakDeadlocks runs a sidecar's check until stop is called or the test ends.
func breakDeadlocks(t *testing.T, dsn string) (stop func()) { return breakDeadlocksFor(t, dsn, nil) }

func breakDeadlocksFor(t *testing.T, dsn string, urgency Urgency) (stop func()) {
	cfg := &config.Config{}
	cfg.Postgres.DSN, cfg.Postgres.ApplicationName = dsn, "quorate"
	db, err := New(Config{Postgres: cfg.Postgres, Shard: "main", Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	if urgency != nil {
		db.HurryFor(urgency)
	}
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { db.BreakDeadlocks(ctx, func([]Blocker) {}) })
	stop = func() {
		cancel()
		running.Wait()
	}
	t.Cleanup(stop)
	return stop
}
