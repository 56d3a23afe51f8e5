package pgserver

import (
	"log/slog"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/preflight"
	"quorate/sidecar/host/config"
	"quorate/sidecar/postgres/pgserver/purpose"
)

// An ordinary role can connect to a database that is closed to clients. It is a
// superuser only while that takes, whichever process is killed meanwhile.
func TestOrdinaryRole(t *testing.T) {
	server := servers.Server(t)
	admin := postgrestest.Connect(t, server, "postgres")
	postgrestest.Exec(t, admin, "CREATE DATABASE ordinary", "CREATE ROLE sidecar LOGIN", "CREATE ROLE visitor LOGIN")
	open := func() *Server {
		cfg := config.Postgres{DSN: strings.Replace(server.DSN("ordinary"), "postgres@", "sidecar@", 1), ApplicationName: "quorate", Superuser: "postgres"}
		db, err := New(Config{Postgres: cfg, Shard: "main", Logger: slog.New(slog.DiscardHandler)})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(db.Close)
		return db
	}
	if _, err := open().Connect(t.Context(), purpose.Control); !IsCode(err, "42501") {
		t.Fatalf("a role that is no member of the superuser's: %v", err)
	}
	postgrestest.Exec(t, admin, "GRANT postgres TO sidecar")

	// The missing rights are reported as statements that grant them.
	lacks := func() (mend []string) {
		conn, err := open().Connect(t.Context(), purpose.Control)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close(t.Context())
		_, problems, err := preflight.Check(t.Context(), conn, preflight.CheckOptions{})
		if err != nil {
			t.Fatal(err)
		}
		for _, p := range problems {
			if p.Name == "privileges" {
				mend = append(mend, p.Mend)
			}
		}
		return mend
	}
	missing := lacks()
	var want int
	if err := admin.QueryRow(t.Context(), "SELECT CASE WHEN current_setting('server_version_num')::int < 170000 THEN 3 ELSE 4 END").Scan(&want); err != nil { // one may turn event triggers off
		t.Fatal(err)
	}
	if len(missing) != want {
		t.Errorf("missing are %q, want %d rights", missing, want)
	}
	postgrestest.Exec(t, admin, missing...)
	if left := lacks(); left != nil {
		t.Errorf("missing are still %q", left)
	}

	is := func(db *Server, p purpose.Purpose, superuser bool) {
		t.Helper()
		conn, err := db.Connect(t.Context(), p)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close(t.Context())
		var is bool
		if err := conn.QueryRow(t.Context(), "SELECT rolsuper FROM pg_roles WHERE rolname = current_user").Scan(&is); err != nil || is != superuser {
			t.Errorf("session %s is a superuser's: %v, %v; want %v", p, is, err, superuser)
		}
	}
	lent := func(want bool) {
		t.Helper()
		var have bool
		if err := admin.QueryRow(t.Context(), "SELECT rolsuper FROM pg_roles WHERE rolname = 'sidecar'").Scan(&have); err != nil || have != want {
			t.Errorf("the role is a superuser: %v, %v; want %v", have, err, want)
		}
	}
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	db := open()
	is(db, purpose.Proof, false)
	is(db, purpose.Control, true)
	must(db.ShutOut(t.Context()))
	for range 2 { // the first sidecar is killed
		db = open()
		if shut, err := db.OpenForSession(t.Context()); err != nil || !shut {
			t.Fatalf("found shut: %v, %v", shut, err)
		}
		is(db, purpose.Proof, true)
		lent(true)
		if _, err := pgx.Connect(t.Context(), strings.Replace(server.DSN("ordinary"), "postgres@", "visitor@", 1)); !IsCode(err, "53300") {
			t.Errorf("a client of a database that is ajar: %v", err)
		}
	}
	must(db.RefuseConnections(t.Context()))
	lent(false)
	if _, err := db.OpenForSession(t.Context()); err != nil {
		t.Fatal(err)
	}
	lent(true)
	must(db.AllowConnections(t.Context()))
	lent(false)
	is(db, purpose.Proof, false)
	var settings int
	if err := admin.QueryRow(t.Context(), "SELECT count(*) FROM pg_db_role_setting s JOIN pg_database d ON d.oid = s.setdatabase WHERE datname = 'ordinary'").Scan(&settings); err != nil || settings != 0 {
		t.Errorf("%d settings of the database are left, %v", settings, err)
	}
}
