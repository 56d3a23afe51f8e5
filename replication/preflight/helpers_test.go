package preflight_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox/postgres"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
	"quorate/replication/catalog/catalogtest"
)

func ctx(t *testing.T) context.Context {
	c, cancel := context.WithTimeout(context.Background(), time.Minute)
	t.Cleanup(cancel)
	return c
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func sidecar(t *testing.T, s *postgres.Server) *pgx.Conn {
	t.Helper()
	return catalogtest.Sidecar(t, s, "postgres")
}

func installed(t *testing.T) (*postgres.Server, *pgx.Conn) {
	t.Helper()
	s := postgrestest.Start(t, nil)
	own := sidecar(t, s)
	must(t, catalog.Install(ctx(t), own, catalog.Options{ClusterID: "c", Region: "r1", Level: catalog.LevelMax}))
	return s, own
}

func open(t *testing.T, own *pgx.Conn, counter int64) {
	t.Helper()
	must(t, catalog.OpenFence(ctx(t), own, "main", counter, 1))
}

func closed(t *testing.T, own *pgx.Conn, counter int64) {
	t.Helper()
	must(t, catalog.CloseFence(ctx(t), own, "main", counter, 1, 0))
}

func refused(t *testing.T, conn *pgx.Conn, code, sql string) {
	t.Helper()
	_, err := conn.Exec(ctx(t), sql)
	if pg, ok := errors.AsType[*pgconn.PgError](err); !ok || pg.Code != code {
		t.Fatalf("%s: got %v, want SQLSTATE %s", sql, err, code)
	}
}
