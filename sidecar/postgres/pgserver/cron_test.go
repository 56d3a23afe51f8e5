package pgserver

import (
	"log/slog"
	"testing"
	"time"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/sidecar/host/config"
	"quorate/test/eventually"
	"quorate/test/skip"
)

// The scheduler of pg_cron goes on in the database that replaces its own, whether or not that
// has the extension.
func TestSwapKeepsSchedulerOfCron(t *testing.T) {
	var installed bool
	if err := postgrestest.Connect(t, servers.Server(t), "postgres").QueryRow(t.Context(), "SELECT EXISTS (SELECT FROM pg_available_extensions WHERE name = 'pg_cron')").Scan(&installed); err != nil {
		t.Fatal(err)
	}
	if !installed {
		skip.Because(t, skip.NoThirdParty, "pg_cron")
	}
	server := postgrestest.Start(t, map[string]string{"shared_preload_libraries": "pg_cron", "cron.database_name": "app"})
	admin := postgrestest.Connect(t, server, "postgres")
	postgrestest.Exec(t, admin, "CREATE DATABASE app")
	cfg := &config.Config{}
	cfg.Postgres.DSN, cfg.Postgres.ApplicationName = server.DSN("app"), "quorate"
	db, err := New(Config{Postgres: cfg.Postgres, Shard: "main", Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	waits := func(before int) (pid int) { // until it has read its jobs
		t.Helper()
		eventually.True(t, time.Minute, "the scheduler runs", func() bool {
			if err := admin.QueryRow(t.Context(), "SELECT coalesce(max(pid), 0) FROM pg_stat_activity WHERE datname = 'app' AND backend_type = 'pg_cron launcher' AND wait_event = 'Extension'").Scan(&pid); err != nil {
				t.Fatal(err)
			}
			return pid != 0 && pid != before
		})
		return pid
	}
	for _, sql := range []string{"SELECT 1", "CREATE EXTENSION pg_cron"} {
		pid := waits(0)
		postgrestest.Exec(t, postgrestest.Connect(t, server, "app"), sql)
		postgrestest.Exec(t, admin, "CREATE DATABASE app_quorate_seed")
		if err := db.Swap(t.Context()); err != nil {
			t.Fatal(err)
		}
		waits(pid)
		if err := db.Tidy(t.Context(), 0); err != nil {
			t.Fatal(err)
		}
	}
}
