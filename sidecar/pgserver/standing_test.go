package pgserver

import (
	"context"
	"log/slog"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/preflight"
	"quorate/sidecar/config"
	"quorate/sidecar/pgserver/purpose"
)

// If a reload during a session gives the server settings with which it may drop WAL
// that is not replicated yet, the region stops leading.
func TestStandingProblemsOfARunningServer(t *testing.T) {
	server := postgrestest.Start(t, nil)
	db, err := New(Config{Postgres: config.Postgres{DSN: server.DSN("postgres"), ApplicationName: "quorate"}, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	conn, err := db.Connect(t.Context(), purpose.Watchdog)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(t.Context())
	check := func() error {
		return db.Check(t.Context(), conn, preflight.CheckOptions{ReplicationSlot: "quorate_x"}, func(preflight.Problem) {})
	}
	if err := check(); err != nil {
		t.Fatal(err)
	}
	for _, set := range []string{"max_slot_wal_keep_size = '1GB'", "idle_replication_slot_timeout = '1d'", "fsync = off"} {
		if _, err := conn.Exec(t.Context(), "ALTER SYSTEM SET "+set); err != nil {
			if IsCode(err, "42704") {
				continue // a later version's
			}
			t.Fatal(err)
		}
		reload(t, conn)
		if err := check(); !Standing(err) {
			t.Errorf("%s: led on with: %v", set, err)
		}
		postgrestest.Exec(t, conn, "ALTER SYSTEM RESET ALL")
		reload(t, conn)
	}
}

// reload returns when the session has read the configuration files again.
func reload(t *testing.T, conn *pgx.Conn) {
	t.Helper()
	var before time.Time
	if err := conn.QueryRow(t.Context(), "SELECT pg_conf_load_time() FROM pg_reload_conf()").Scan(&before); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for loaded := false; !loaded; time.Sleep(time.Millisecond) {
		if err := conn.QueryRow(ctx, "SELECT pg_conf_load_time() > $1", before).Scan(&loaded); err != nil {
			t.Fatal(err)
		}
	}
}
