// Package catalogtest has what the tests of catalog and of preflight share.
package catalogtest

import (
	"context"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
	"quorate/replication/pgsession"
)

// Sidecar returns a session of an ordinary role that has taken on the superuser's
// role.
func Sidecar(t *testing.T, s *postgres.Server, database string) *pgx.Conn {
	t.Helper()
	cfg, err := pgx.ParseConfig(s.DSN(database))
	if err != nil {
		t.Fatal(err)
	}
	as, err := pgx.ParseConfig(s.DSN("postgres"))
	if err != nil {
		t.Fatal(err)
	}
	admin, err := pgsession.Connect(t.Context(), as, pgsession.Options{}) // a login event trigger may keep others out
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close(t.Context())
	postgrestest.Exec(t, admin, `DO $$ BEGIN
		IF to_regrole('sidecar') IS NULL THEN
			CREATE ROLE sidecar LOGIN REPLICATION NOINHERIT;
			GRANT postgres TO sidecar;
			GRANT SET ON PARAMETER lc_messages TO sidecar;
			IF current_setting('server_version_num')::int >= 170000 THEN
				GRANT SET ON PARAMETER event_triggers TO sidecar;
			END IF;
		END IF; END $$`)
	cfg.User = "sidecar"
	conn, err := pgsession.Connect(t.Context(), cfg, pgsession.Options{Name: catalog.ApplicationName + " test", Role: "postgres",
		Settings: map[string]string{"search_path": pgsession.Inherited}}) // tests name their tables without a schema
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close(context.Background()) })
	return conn
}
