package pgserver

import (
	"context"
	"errors"
	"log/slog"
	"syscall"
	"testing"
	"time"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/pgsession"
	"quorate/sidecar/host/config"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/test/eventually"
)

// A session that was terminated is replaced, but not across the crash of a backend, which leaves the
// postmaster's start time as it was, nor by one with another database of the same name.
func TestSessionsAreRenewedWithinOneRun(t *testing.T) {
	server := postgrestest.Start(t, map[string]string{"restart_after_crash": "on"})
	admin := postgrestest.Connect(t, server, "postgres")
	postgrestest.Exec(t, admin, "CREATE DATABASE app")
	db, err := New(Config{Postgres: config.Postgres{DSN: server.DSN("app"), ApplicationName: "quorate"}, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	conn, err := db.Connect(t.Context(), purpose.Watchdog)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { pgsession.Close(conn) }()
	reopener, err := db.NewReopener(t.Context(), conn)
	if err != nil {
		t.Fatal(err)
	}
	renew := func() error {
		return reopener.Renew(t.Context(), &conn, purpose.Watchdog, Executing("SET work_mem = '7MB'"))
	}
	awaitEnd := func() {
		t.Helper()
		eventually.NoError(t, time.Minute, "the end of the session", func(context.Context) error {
			if !pgsession.Ended(conn.PgConn()) {
				return errors.New("it goes on")
			}
			return nil
		})
	}
	terminate := func() {
		t.Helper()
		postgrestest.Exec(t, admin, "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = 'app'")
		awaitEnd()
	}

	first := conn
	if err := renew(); err != nil || conn != first {
		t.Fatalf("a session that goes on was replaced: %v", err)
	}
	terminate()
	var memory string
	if err := errors.Join(renew(), conn.QueryRow(t.Context(), "SHOW work_mem").Scan(&memory)); err != nil || memory != "7MB" {
		t.Fatalf("the new session has work_mem %q: %v", memory, err)
	}

	terminate()
	postgrestest.Exec(t, admin, "ALTER DATABASE app RENAME TO aside", "CREATE DATABASE app")
	if err := renew(); !errors.Is(err, ErrRestarted) {
		t.Errorf("with another database: %v", err)
	}
	postgrestest.Exec(t, admin, "DROP DATABASE app", "ALTER DATABASE aside RENAME TO app")
	if err := renew(); err != nil {
		t.Fatal(err)
	}

	if err := syscall.Kill(int(admin.PgConn().PID()), syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	awaitEnd()
	eventually.NoError(t, time.Minute, "the refusal of the server that has recovered", func(context.Context) error {
		err := renew()
		if err == nil {
			t.Fatal("a session was replaced after a crash")
		}
		if errors.Is(err, ErrRestarted) {
			return nil
		}
		return err
	})
}
