package pgserver

import (
	"context"
	"log/slog"
	"testing"
	"time"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

// A client that cancels a query of the sidecar, or terminates its session, does not end the
// checks. A query that never succeeds does, and so does one that had to be given up.
func TestLooksAreRepeated(t *testing.T) {
	server := postgrestest.Start(t, nil)
	admin, conn := postgrestest.Connect(t, server, "postgres"), postgrestest.Connect(t, server, "postgres")
	pid := conn.PgConn().PID()
	interrupted := func(by string) error {
		done := make(chan error, 1)
		go func() {
			_, err := conn.Exec(context.Background(), "SELECT pg_sleep(60)")
			done <- err
		}()
		for {
			var asleep bool
			if err := admin.QueryRow(t.Context(), "SELECT count(*) > 0 FROM pg_stat_activity WHERE pid = $1 AND wait_event = 'PgSleep'", pid).Scan(&asleep); err != nil {
				t.Fatal(err)
			}
			if asleep {
				break
			}
		}
		if _, err := admin.Exec(t.Context(), "SELECT "+by+"($1::int)", pid); err != nil {
			t.Fatal(err)
		}
		return <-done
	}
	l := PeriodicCheck{What: "sleep", Within: time.Minute, Log: slog.New(slog.DiscardHandler)}
	cancelled := interrupted("pg_cancel_backend")
	for range 3 {
		if err := l.Outcome(conn, cancelled); err != nil {
			t.Fatalf("a cancelled question ends the session: %v", err)
		}
	}
	l.since = time.Now().Add(-2 * time.Minute)
	if err := l.Outcome(conn, cancelled); !IsCode(err, "57014") {
		t.Errorf("after two minutes of failures: %v", err)
	}
	if err := l.Outcome(conn, nil); err != nil || !l.since.IsZero() {
		t.Errorf("after a success: %v, failing since %s", err, l.since)
	}
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	_, unsent := conn.Exec(ended, "SELECT 1")
	if err := l.Outcome(conn, unsent); unsent == nil || err != nil || !l.since.IsZero() {
		t.Errorf("when the session ends: %v, %v, failing since %s", unsent, err, l.since)
	}
	if err := l.Outcome(conn, interrupted("pg_terminate_backend")); err != nil {
		t.Errorf("with the session terminated: %v", err)
	}
	if err := l.Outcome(conn, context.DeadlineExceeded); err == nil {
		t.Error("the checks go on although the server has not answered")
	}
}
