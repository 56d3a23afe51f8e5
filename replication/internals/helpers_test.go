package internals

import (
	"context"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres"
	"quorate/deploy/sandbox/postgres/postgrestest"
)

var shared postgrestest.Shared

func TestMain(m *testing.M) { postgrestest.Run(m, &shared) }

func connectTo(server *postgres.Server, database string) Connect {
	return func(ctx context.Context) (*pgx.Conn, error) { return pgx.Connect(ctx, server.DSN(database)) }
}

func TestAllProbesPass(t *testing.T) {
	report, err := Try(t.Context(), connectTo(shared.Server(t), "postgres"))
	if err != nil {
		t.Fatal(err)
	}
	for _, failure := range report {
		t.Error(failure)
	}
}
