// Package pgservertest gives a test a database as the sidecar sees it.
package pgservertest

import (
	"log/slog"
	"strings"
	"testing"

	"quorate/deploy/sandbox/postgres"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/sidecar/host/config"
	"quorate/sidecar/postgres/pgserver"
)

// Database creates a database and a role for its clients. It returns a function that opens the
// server as a sidecar does, and the connection string of an ordinary client.
func Database(t *testing.T, server *postgres.Server, name string) (open func() *pgserver.Server, client string) {
	t.Helper()
	postgrestest.Exec(t, postgrestest.Connect(t, server, "postgres"), "CREATE DATABASE "+name, "CREATE ROLE "+name+"_client LOGIN")
	open = func() *pgserver.Server {
		db, err := pgserver.New(pgserver.Config{
			Postgres: config.Postgres{DSN: server.DSN(name), ApplicationName: "quorate"}, Shard: "main", Logger: slog.New(slog.DiscardHandler),
		})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(db.Close)
		return db
	}
	return open, strings.Replace(server.DSN(name), "postgres@", name+"_client@", 1)
}
