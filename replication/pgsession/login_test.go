package pgsession

import (
	"context"
	"os"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

// A login event trigger that fails keeps clients out, but not the sidecar. In the
// sidecar's sessions other event triggers fire, because capture and the fence need
// them. Servers before version 17 have neither login triggers nor the setting, and the
// sidecar does not try it, because they would log that.
func TestConnectPastLoginTriggers(t *testing.T) {
	server := postgrestest.Start(t, nil)
	admin := postgrestest.Connect(t, server, "postgres")
	postgrestest.Exec(t, admin, "CREATE DATABASE app", "CREATE ROLE plain LOGIN")
	app := postgrestest.Connect(t, server, "app")
	postgrestest.Exec(t, app, "CREATE TABLE fired ()",
		"CREATE FUNCTION note() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN CREATE TABLE IF NOT EXISTS seen (); END'",
		"CREATE EVENT TRIGGER ddl ON ddl_command_end WHEN TAG IN ('DROP TABLE') EXECUTE FUNCTION note()")
	hasTrigger := versionNum(t, app) >= eventTriggersSince
	if hasTrigger {
		postgrestest.Exec(t, app,
			"CREATE FUNCTION keep_out() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN RAISE 'nobody gets in'; END $$",
			"CREATE EVENT TRIGGER login ON login EXECUTE FUNCTION keep_out()")
		if conn, err := pgx.Connect(t.Context(), server.DSN("app")); err == nil {
			conn.Close(t.Context())
			t.Fatal("the login event trigger lets clients in")
		}
	}
	cfg, err := pgx.ParseConfig(server.DSN("app"))
	if err != nil {
		t.Fatal(err)
	}
	for range 2 {
		conn, err := Connect(t.Context(), cfg, Options{Settings: map[string]string{"search_path": "public"}})
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close(context.Background())
		postgrestest.Exec(t, conn, "CREATE TABLE IF NOT EXISTS fired ()", "DROP TABLE fired", "DROP TABLE seen")
	}
	if is, _ := servers.Load(address(&cfg.Config)); is == nil || is.(version).num != versionNum(t, app) {
		t.Errorf("taken for version %+v", is)
	}
	if log, err := os.ReadFile(server.LogFile()); err != nil || strings.Contains(string(log), "unrecognized configuration parameter") {
		t.Errorf("%v, the server has logged\n%s", err, log)
	}

	replication, err := pgconn.ParseConfig(server.DSN("app"))
	if err != nil {
		t.Fatal(err)
	}
	replication.RuntimeParams["replication"] = "database"
	conn, err := ConnectPlain(t.Context(), replication, Options{})
	if err != nil {
		t.Fatal(err)
	}
	conn.Close(t.Context())

	// A role that may not change the setting can log in if clients can, so that the
	// sidecar can report which right it lacks.
	if cfg, err = pgx.ParseConfig(server.DSN("postgres")); err != nil {
		t.Fatal(err)
	}
	cfg.User = "plain"
	plain, err := Connect(t.Context(), cfg, Options{})
	if err != nil {
		t.Fatal(err)
	}
	plain.Close(t.Context())
}
