package pgserver

import (
	"log/slog"
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/sidecar/host/config"
)

// The connection limit -2 is how PostgreSQL marks a database whose drop was interrupted.
func TestDropPutAside(t *testing.T) {
	server := postgrestest.Start(t, nil)
	admin := postgrestest.Connect(t, server, "postgres")
	postgrestest.Exec(t, admin, "CREATE DATABASE quorate_old_1", "UPDATE pg_database SET datconnlimit = -2 WHERE datname = 'quorate_old_1'",
		"CREATE DATABASE quorate_old_2 IS_TEMPLATE true", "CREATE DATABASE quorate_stray_3")
	db, err := New(Config{Postgres: config.Postgres{DSN: server.DSN("postgres"), ApplicationName: "quorate"}, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	if err := db.DropPutAside(t.Context()); err != nil {
		t.Fatal(err)
	}
	var left string
	if err := admin.QueryRow(t.Context(), "SELECT string_agg(datname, ' ') FROM pg_database WHERE datname LIKE 'quorate%'").Scan(&left); err != nil || left != "quorate_stray_3" {
		t.Errorf("the databases %q are left, want only the stray: %v", left, err)
	}
}

// HEALTH names only a stray that accepts connections, and only from such a one can its rows be saved.
func TestKeptDatabaseIsOpen(t *testing.T) {
	server := postgrestest.Start(t, nil)
	admin := postgrestest.Connect(t, server, "postgres")
	postgrestest.Exec(t, admin, "CREATE DATABASE shop ALLOW_CONNECTIONS false CONNECTION LIMIT 0", "ALTER DATABASE shop SET "+limitSetting+" = '7'")
	db, err := New(Config{Postgres: config.Postgres{DSN: server.DSN("postgres"), ApplicationName: "quorate"}, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	if err := db.KeepAs(t.Context(), "shop", "quorate_stray_1"); err != nil {
		t.Fatal(err)
	}
	if got, err := db.In("quorate_stray_1").doorway(t.Context(), admin); err != nil || got != (doorway{open: true, limit: 7}) {
		t.Errorf("the database is %+v, want it open with the operator's limit: %v", got, err)
	}
}
