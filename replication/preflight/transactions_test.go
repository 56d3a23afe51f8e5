package preflight

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/test/eventually"
)

// The result contains sessions with an open transaction. It omits idle sessions, and
// those that wait in COMMIT, which must not be terminated.
func TestOpenTransactions(t *testing.T) {
	t.Parallel()
	s := postgrestest.Start(t, nil)
	watch := postgrestest.Connect(t, s, "postgres")
	postgrestest.Exec(t, watch, "SET application_name = 'quorate test'", "CREATE TABLE t (id int)")
	postgrestest.RequireStandby(t, watch, "nobody")
	session := func() (*pgx.Conn, string) {
		conn := postgrestest.Connect(t, s, "postgres")
		return conn, fmt.Sprintf("SELECT pg_terminate_backend(%d)", conn.PgConn().PID())
	}
	_, _ = session() // it does nothing
	idle, endIdle := session()
	postgrestest.Exec(t, idle, "BEGIN", "SELECT count(*) FROM t")
	busy, endBusy := session()
	waits, _ := session()
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan struct{}, 2)
	t.Cleanup(func() {
		cancel()
		<-ended
		<-ended
	})
	for conn, statement := range map[*pgx.Conn]string{busy: "SELECT pg_sleep(600)", waits: "INSERT INTO t VALUES (1)"} {
		go func() {
			_, _ = conn.Exec(ctx, statement) // it is cancelled
			ended <- struct{}{}
		}()
	}
	want := []string{"idle_in_transaction " + endIdle, "long_transaction " + endBusy}
	eventually.True(t, 30*time.Second, "one session waits and another sleeps", func() bool {
		var waiting, sleeping bool
		err := watch.QueryRow(t.Context(), "SELECT bool_or(wait_event = 'SyncRep'), bool_or(wait_event = 'PgSleep') FROM pg_stat_activity").Scan(&waiting, &sleeping)
		if err != nil {
			t.Fatal(err)
		}
		return waiting && sleeping
	})
	problems, err := openTransactions(t.Context(), watch, 0, 0)
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for _, p := range problems {
		got = append(got, p.Name+" "+p.Mend)
	}
	slices.Sort(got)
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
	if problems, err := openTransactions(t.Context(), watch, time.Minute, time.Hour); err != nil || len(problems) != 0 {
		t.Errorf("within the limits: %v, %v", problems, err)
	}
}
