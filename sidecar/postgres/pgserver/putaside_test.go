package pgserver

import (
	"log/slog"
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
	"quorate/sidecar/host/config"
)

// The connection limit -2 is how PostgreSQL marks a database whose drop was interrupted.
func TestDropPutAside(t *testing.T) {
	server := postgrestest.Start(t, nil)
	admin := postgrestest.Connect(t, server, "postgres")
	postgrestest.Exec(t, admin, "CREATE DATABASE quorate_old_1", "UPDATE pg_database SET datconnlimit = -2 WHERE datname = 'quorate_old_1'",
		"CREATE DATABASE quorate_old_2 IS_TEMPLATE true", "UPDATE pg_database SET datname = 'quorate_old_' || oid WHERE datname LIKE 'quorate%'",
		"CREATE DATABASE quorate_stray_3", "CREATE DATABASE quorate_old_2024", "CREATE DATABASE quorate_new_shop")
	db, err := New(Config{Postgres: config.Postgres{DSN: server.DSN("postgres"), ApplicationName: "quorate"}, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	if _, err := db.DropUnrecorded(t.Context(), admin, InstanceName(1), nil); err != nil {
		t.Fatal(err)
	}
	if err := db.DropPutAside(t.Context()); err != nil {
		t.Fatal(err)
	}
	const want = "quorate_new_shop quorate_old_2024 quorate_stray_3"
	var left string
	if err := admin.QueryRow(t.Context(), "SELECT string_agg(datname, ' ' ORDER BY datname) FROM pg_database WHERE datname LIKE 'quorate%'").Scan(&left); err != nil || left != want {
		t.Errorf("the databases %q are left, want those of users and the stray: %v", left, err)
	}
}

// A sidecar has ended between the rejection of three databases and their examination.
func TestRejectedDatabasesAreExaminedLater(t *testing.T) {
	server := postgrestest.Start(t, nil)
	admin := postgrestest.Connect(t, server, "postgres")
	postgrestest.Exec(t, admin, "CREATE DATABASE empty", "CREATE DATABASE closed ALLOW_CONNECTIONS false", "CREATE DATABASE used")
	postgrestest.Exec(t, postgrestest.Connect(t, server, "used"), "CREATE TABLE t ()")
	db, err := New(Config{Postgres: config.Postgres{DSN: server.DSN("postgres"), ApplicationName: "quorate"}, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	oids := map[string]string{}
	for _, name := range []string{"empty", "closed", "used"} {
		var oid string
		if err := admin.QueryRow(t.Context(), "SELECT oid::text FROM pg_database WHERE datname = $1", name).Scan(&oid); err != nil {
			t.Fatal(err)
		}
		if err := db.Rename(t.Context(), admin, name, catalog.RejectedPrefix+oid); err != nil {
			t.Fatal(err)
		}
		oids[name] = oid
	}
	if untidy, err := db.DropUnrecorded(t.Context(), admin, "quorate_c", nil); err != nil || !untidy {
		t.Fatalf("the next sidecar finds nothing to tidy: %v", err)
	}
	if err := db.DropPutAside(t.Context()); err != nil {
		t.Fatal(err)
	}
	var left string
	want := catalog.StrayPrefix + oids["closed"] + " " + catalog.StrayPrefix + oids["used"]
	if err := admin.QueryRow(t.Context(), "SELECT string_agg(datname, ' ' ORDER BY oid) FROM pg_database WHERE oid >= 16384").Scan(&left); err != nil || left != want {
		t.Errorf("the databases %q are left, want %q: %v", left, want, err)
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
