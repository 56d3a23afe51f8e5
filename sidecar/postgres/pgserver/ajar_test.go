package pgserver

import (
	"fmt"
	"log/slog"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
	"quorate/replication/pgsession"
	"quorate/sidecar/host/config"
)

func TestADatabaseThatALoginHasLeftAjar(t *testing.T) {
	ctx := t.Context()
	server := postgrestest.Start(t, nil) // its origin would concern other tests
	admin := postgrestest.Connect(t, server, "postgres")
	postgrestest.Exec(t, admin, "CREATE DATABASE app", "CREATE DATABASE ajar CONNECTION LIMIT 40")
	db, err := New(Config{Postgres: config.Postgres{DSN: server.DSN("app"), ApplicationName: "quorate"}, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	var oid uint32
	if err := admin.QueryRow(ctx, "SELECT oid FROM pg_database WHERE datname = 'ajar'").Scan(&oid); err != nil {
		t.Fatal(err)
	}
	origin := fmt.Sprintf("quorate_1_d%016x_%d", 1, oid) // it makes the database a further one
	postgrestest.Exec(t, admin, "SELECT pg_replication_origin_create('"+origin+"')")
	cfg, err := pgconn.ParseConfig(db.In("ajar").DSN)
	if err != nil {
		t.Fatal(err)
	}
	closesTo := func(wantInUse bool, want doorway) {
		t.Helper()
		inUse, err := db.CloseLeftAjar(ctx)
		if err != nil || inUse != wantInUse {
			t.Errorf("in use: %v, %v", inUse, err)
		}
		if got, err := db.In("ajar").doorway(ctx, admin); err != nil || got != want {
			t.Errorf("the database is %+v, want %+v: %v", got, want, err)
		}
	}
	const mark, unmark = "ALTER DATABASE ajar SET " + pgsession.ClosedSetting + " = on", "ALTER DATABASE ajar RESET " + pgsession.ClosedSetting
	const shut = "ALTER DATABASE ajar ALLOW_CONNECTIONS false"
	abandon := func() {
		t.Helper()
		postgrestest.Exec(t, admin, mark, shut)
		_ = pgsession.RunAjar(ctx, cfg, "abandons", func() error {
			closesTo(true, doorway{open: true, limit: 40, ajar: true, ownerClosed: true})
			postgrestest.Exec(t, admin, "SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE application_name = 'abandons'")
			return nil
		})
	}

	abandon()
	closesTo(false, doorway{limit: 40, ownerClosed: true})

	abandon()
	postgrestest.Exec(t, admin, "BEGIN", "ALTER DATABASE ajar", unmark) // as replay does when the owner opens it
	if _, err := db.CloseLeftAjar(ctx); !catalog.IsLocked(err) {
		t.Errorf("beside a transaction that changes the database: %v", err)
	}
	postgrestest.Exec(t, admin, "COMMIT")
	closesTo(false, doorway{open: true, limit: 40})

	abandon()
	postgrestest.Exec(t, admin, unmark, shut)
	closesTo(false, doorway{limit: 40})

	// What the sidecar has closed for all databases stays so.
	abandon()
	if err := db.RefuseConnections(ctx); err != nil {
		t.Fatal(err)
	}
	closesTo(false, doorway{limit: 40, ajar: true, ownerClosed: true})
	if _, err := db.OpenForSession(ctx); err != nil {
		t.Fatal(err)
	}
	closesTo(false, doorway{open: true, limit: 40, ajar: true, ownerClosed: true})
}
