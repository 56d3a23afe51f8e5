package pgserver

import (
	"context"
	"log/slog"
	"syscall"
	"testing"
	"time"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/sidecar/host/config"
	"quorate/sidecar/postgres/pgserver/purpose"
)

// A server that does not take a connection at once is waited for as long as its processes
// have work, and not if it stands still.
func TestKnockOnBusyServer(t *testing.T) {
	usual := busyWithin
	t.Cleanup(func() { busyWithin = usual })
	busyWithin = time.Minute
	server := postgrestest.Start(t, map[string]string{"work_mem": "256MB"}) // the query below waits for no disk
	cfg := &config.Config{}
	cfg.Postgres.DSN, cfg.Postgres.ApplicationName = server.DSN("postgres"), "quorate"
	db, err := New(Config{Postgres: cfg.Postgres, Shard: "main", Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(db.Close)
	conn, err := db.Connect(t.Context(), purpose.Watchdog)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(context.Background())
	main, running := server.Running()
	if !running {
		t.Fatal("the server does not run")
	}
	signal := func(sig syscall.Signal) { _ = syscall.Kill(main, sig) }
	t.Cleanup(func() { signal(syscall.SIGCONT) }) // or it does not stop
	report := postgrestest.Connect(t, server, "postgres")

	signal(syscall.SIGSTOP)
	begun := time.Now()
	if err := db.Knock(t.Context()); err == nil || time.Since(begun) > busyWithin/2 {
		t.Errorf("a server that stands still: %v after %v", err, time.Since(begun))
	}
	working, stop := context.WithCancel(t.Context())
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		_, _ = report.Exec(working, "SELECT count(*) FROM generate_series(1, 1000000) a, generate_series(1, 1000000) b") // until it is cancelled
	}()
	for runs := false; !runs; time.Sleep(time.Millisecond) {
		if err := conn.QueryRow(t.Context(), "SELECT state = 'active' FROM pg_stat_activity WHERE pid = $1", report.PgConn().PID()).Scan(&runs); err != nil {
			t.Fatal(err)
		}
	}
	resumed := time.AfterFunc(3*knockWithin, func() { signal(syscall.SIGCONT) })
	defer resumed.Stop()
	if err := db.Knock(t.Context()); err != nil {
		t.Errorf("a busy server: %v", err)
	}
	stop()
	<-ended
}
