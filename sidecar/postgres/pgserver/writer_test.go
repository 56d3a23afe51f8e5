package pgserver

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

// TestKeeperIsNamed checks that a session which has written and leaves its transaction
// open is reported as the one that keeps the log from being truncated, with everything
// needed to terminate it.
func TestKeeperIsNamed(t *testing.T) {
	s := postgrestest.Start(t, nil)
	own := postgrestest.Connect(t, s, "postgres")
	reader, writer, later := postgrestest.Connect(t, s, "postgres"), postgrestest.Connect(t, s, "postgres"), postgrestest.Connect(t, s, "postgres")
	postgrestest.Exec(t, own, "CREATE TABLE t (id int)", "SET application_name = 'quorate position'")
	postgrestest.Exec(t, reader, "BEGIN ISOLATION LEVEL REPEATABLE READ", "TABLE t")
	postgrestest.Exec(t, writer, "SET application_name = 'reports'", "BEGIN", "INSERT INTO t VALUES (1)")
	postgrestest.Exec(t, later, "BEGIN", "INSERT INTO t VALUES (2)")
	k, err := OldestWriter(context.Background(), own, 0)
	if err != nil || k == nil {
		t.Fatalf("nobody: %v, %v", k, err)
	}
	k.Open, k.Query = 754*time.Second, 12*time.Second
	pid := writer.PgConn().PID()
	want := fmt.Sprintf("session %d of user postgres (application \"reports\", idle in transaction) keeps a transaction open that has written, for 12m34s now; its last query began 12s ago", pid)
	if got := k.String(); !strings.Contains(got, want) || !strings.Contains(got, fmt.Sprintf("pg_terminate_backend(%d)", pid)) {
		t.Errorf("%q, want %q", got, want)
	}
	if k, err := OldestWriter(context.Background(), own, time.Hour); err != nil || k != nil {
		t.Errorf("one that is not old: %v, %v", k, err)
	}
	postgrestest.Exec(t, writer, "ROLLBACK")
	postgrestest.Exec(t, later, "COMMIT")
	if k, err := OldestWriter(context.Background(), own, 0); err != nil || k != nil {
		t.Errorf("a reader keeps nothing: %v, %v", k, err)
	}

	// A large transaction takes long to reach the other regions.
	postgrestest.Exec(t, own, "ALTER SYSTEM SET synchronous_standby_names = 'absent'", "SELECT pg_reload_conf()")
	ended := make(chan error, 1)
	for waits := false; !waits; { // a COMMIT before the setting is in force returns at once
		go func() {
			_, err := writer.Exec(context.Background(), "INSERT INTO t VALUES (3)")
			ended <- err
		}()
		for returned := false; !waits && !returned; {
			select {
			case err := <-ended:
				if returned = true; err != nil {
					t.Fatal(err)
				}
			case <-time.After(10 * time.Millisecond):
				if err := own.QueryRow(t.Context(), "SELECT wait_event IS NOT DISTINCT FROM 'SyncRep' FROM pg_stat_activity WHERE pid = $1", writer.PgConn().PID()).Scan(&waits); err != nil {
					t.Fatal(err)
				}
			}
		}
	}
	postgrestest.Exec(t, reader, "ROLLBACK", "BEGIN", "INSERT INTO t VALUES (4)")
	if k, err := OldestWriter(context.Background(), own, 0); err != nil || k != nil {
		t.Errorf("one that waits in COMMIT: %v, %v", k, err)
	}
	postgrestest.Exec(t, own, "ALTER SYSTEM RESET synchronous_standby_names", "SELECT pg_reload_conf()")
	if err := <-ended; err != nil {
		t.Error(err)
	}
}
