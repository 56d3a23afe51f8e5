package catalog_test

import (
	"context"
	"errors"
	"syscall"
	"testing"
	"time"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
	"quorate/test/eventually"
	"quorate/test/skip"
)

// The scheduler of pg_cron ignores signals while it waits in COMMIT, and is not started again
// after it was terminated. It is released, and goes on.
func TestSchedulerOfCronIsReleased(t *testing.T) {
	t.Parallel()
	if conn := postgrestest.Connect(t, postgrestest.Start(t, nil), "postgres"); !query[bool](t, conn, "SELECT EXISTS (SELECT FROM pg_available_extensions WHERE name = 'pg_cron')") {
		skip.Because(t, skip.NoThirdParty, "pg_cron")
	}
	s := postgrestest.Start(t, map[string]string{"shared_preload_libraries": "pg_cron"})
	own := sidecar(t, s)
	postgrestest.Exec(t, own, "CREATE EXTENSION pg_cron", "INSERT INTO cron.job_run_details (status) VALUES ('running')",
		"ALTER SYSTEM SET synchronous_standby_names = 'quorate'")
	if err := s.Stop(ctx(t), syscall.SIGINT); err != nil {
		t.Fatal(err)
	}
	if _, err := s.Start(ctx(t)); err != nil {
		t.Fatal(err)
	}
	own = sidecar(t, s)
	// At its start it marks the run as failed.
	const scheduler = "SELECT coalesce(max(pid), 0) FROM pg_stat_activity WHERE backend_type = 'pg_cron launcher' AND wait_event"
	pid := 0
	eventually.True(t, time.Minute, "the scheduler writes", func() bool {
		pid = query[int](t, own, scheduler+" = 'SyncRep'")
		return pid != 0
	})
	if _, err := catalog.TerminateClients(ctx(t), own, "postgres"); !errors.Is(err, catalog.ErrReleased) {
		t.Errorf("the first attempt: %v", err)
	}
	if _, err := catalog.TerminateClients(context.Background(), own, "postgres"); err != nil {
		t.Error(err)
	}
	if names := query[string](t, own, "SHOW synchronous_standby_names"); names != "quorate" {
		t.Errorf("synchronous_standby_names = %q", names)
	}
	eventually.True(t, time.Minute, "the same scheduler goes on", func() bool {
		return query[int](t, own, scheduler+" <> 'SyncRep'") == pid
	})
}
