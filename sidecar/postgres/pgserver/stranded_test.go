package pgserver

import (
	"context"
	"log/slog"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/sidecar/host/config"
	"quorate/test/eventually"
)

// A commit that waits in the database which is being replaced must not keep the new one from
// getting its replication slot.
func TestStrandedCommits(t *testing.T) {
	ctx := t.Context()
	server := postgrestest.Start(t, map[string]string{"synchronous_standby_names": "quorate", "wal_level": "logical"})
	admin := postgrestest.Connect(t, server, "postgres")
	postgrestest.Exec(t, admin, "SET synchronous_commit = local", "CREATE DATABASE app")
	db, err := New(Config{Postgres: config.Postgres{DSN: server.DSN("app"), ApplicationName: "quorate"}, Shard: "main", Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	strand := func(conn *pgx.Conn, sql string) <-chan error {
		t.Helper()
		pid, ended := conn.PgConn().PID(), make(chan error, 1)
		go func() {
			_, err := conn.Exec(context.Background(), sql)
			ended <- err
		}()
		eventually.True(t, time.Minute, "the commit waits", func() bool {
			var waits bool
			if err := admin.QueryRow(ctx, "SELECT EXISTS (SELECT FROM pg_stat_activity WHERE pid = $1 AND wait_event = 'SyncRep')", pid).Scan(&waits); err != nil {
				t.Fatal(err)
			}
			return waits
		})
		return ended
	}
	seed := func(slot string) {
		t.Helper()
		if err := createSlot(ctx, admin, slot, 10*time.Millisecond); !IsCode(err, "55P03") {
			t.Fatalf("a slot beside a commit that waits: %v, want a lock timeout", err)
		}
		defer db.WatchStranded(ctx)()
		if err := createSlot(ctx, admin, slot, time.Minute); err != nil {
			t.Fatal(err)
		}
	}
	reader, writer, proof := postgrestest.Connect(t, server, "app"), postgrestest.Connect(t, server, "app"), postgrestest.Connect(t, server, "app")

	postgrestest.Exec(t, proof, "SET application_name = 'quorate proof'")
	ended := strand(proof, "SELECT pg_logical_emit_message(true, 'quorate.local', 'proof')")
	seed("after_proof")
	<-ended
	probe := postgrestest.Connect(t, server, "postgres")
	postgrestest.Exec(t, probe, "SET application_name = 'quorate probes'")
	ended = strand(probe, "CREATE TABLE probed ()")
	seed("after_probe")
	<-ended
	if err := reader.Ping(ctx); err != nil {
		t.Errorf("a test commit has cost a reader its session: %v", err)
	}

	// The reader's last commit must be released, and that of a local database must not return with it.
	postgrestest.Exec(t, reader, "BEGIN; SET LOCAL synchronous_commit = local; CREATE TEMP TABLE report (); COMMIT")
	postgrestest.Exec(t, admin, "CREATE DATABASE beside")
	local := strand(postgrestest.Connect(t, server, "beside"), "CREATE ROLE unconfirmed")
	ended = strand(writer, "CREATE TABLE unconfirmed ()")
	seed("after_client")
	if err := <-local; err == nil {
		t.Error("a COMMIT in a local database returned success")
	}
	if err := <-ended; err == nil {
		t.Error("a COMMIT that nothing confirmed returned success")
	}
	if err := reader.Ping(ctx); err == nil {
		t.Error("a reader stays in a database with a commit that nothing confirmed")
	}
	if in, _ := getsIn(t, server.DSN("app")); in {
		t.Error("the database is open to clients")
	}
}
