package pgserver

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/test/eventually"
)

// lateSignal stands for a function of the server on a busy machine: before the signal is sent, the process gets its lock and
// reaches COMMIT.
const lateSignal = `CREATE FUNCTION public.%[1]s(process int) RETURNS boolean LANGUAGE plpgsql AS $$ BEGIN
	PERFORM pg_catalog.pg_terminate_backend(holder) FROM unnest(pg_blocking_pids(process)) holder;
	WHILE NOT EXISTS (SELECT FROM pg_stat_activity WHERE pid = process AND wait_event = 'SyncRep') LOOP
		PERFORM pg_sleep(0.005), pg_stat_clear_snapshot();
	END LOOP;
	RETURN pg_catalog.%[1]s(process);
END $$`

func TestLateSignalAcknowledgesNoCommit(t *testing.T) {
	t.Parallel()
	server := postgrestest.Start(t, map[string]string{"synchronous_standby_names": "nobody"})
	admin, holder, writer := postgrestest.Connect(t, server, "postgres"), postgrestest.Connect(t, server, "postgres"), postgrestest.Connect(t, server, "postgres")
	postgrestest.Exec(t, admin, "SET synchronous_commit = local", "CREATE TABLE needed ()", "CREATE TABLE written ()",
		fmt.Sprintf(lateSignal, "pg_cancel_backend"), fmt.Sprintf(lateSignal, "pg_terminate_backend"), "SET search_path = public, pg_catalog")
	postgrestest.Exec(t, holder, "BEGIN", "LOCK written")
	postgrestest.Exec(t, writer, "BEGIN", "LOCK needed")
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	var writing sync.WaitGroup
	defer writing.Wait()
	defer cancel()
	committed := make(chan error, 1)
	writing.Go(func() {
		_, err := writer.Exec(ctx, "INSERT INTO written DEFAULT VALUES; COMMIT")
		committed <- err
	})
	walsender, err := pgconn.Connect(ctx, server.DSN("postgres")+"?replication=database&application_name=quorate")
	if err != nil {
		t.Fatal(err)
	}
	defer walsender.Close(ctx)
	defer walsender.Exec(ctx, "SELECT FROM needed").Close()
	eventually.NoError(t, time.Minute, "both have waited for a second", func(ctx context.Context) error {
		return admin.QueryRow(ctx, "SELECT FROM pg_locks WHERE waitstart < clock_timestamp() - $1::interval HAVING count(*) = 2", queuedMax).Scan()
	})
	db := &Server{common: &common{app: "quorate", log: slog.New(slog.DiscardHandler)}}
	db.slowLogins.Add(1)
	if _, err := db.passBlockers(ctx, admin); err != nil {
		t.Fatal(err)
	}
	if err := <-committed; err == nil || ctx.Err() != nil {
		t.Errorf("a COMMIT that no standby has confirmed ends with %v", err)
	}
}
