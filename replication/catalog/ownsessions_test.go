package catalog_test

import (
	"context"
	"errors"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
)

func TestEndOwnSessionsWaitsForAWalsender(t *testing.T) {
	_, own := installed(t)
	postgrestest.Exec(t, own, "SET default_transaction_read_only = off", "CREATE DATABASE shop")
	cfg := own.Config().Config.Copy()
	cfg.Database, cfg.RuntimeParams["replication"], cfg.RuntimeParams["application_name"] = "shop", "database", "quorate stream"
	stream, err := pgconn.ConnectConfig(ctx(t), cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer stream.Close(ctx(t))
	if _, err := stream.Exec(ctx(t), "CREATE_REPLICATION_SLOT held TEMPORARY LOGICAL pgoutput NOEXPORT_SNAPSHOT").ReadAll(); err != nil {
		t.Fatal(err)
	}
	walsender := int(stream.PID())
	if err := syscall.Kill(walsender, syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	resumed := make(chan error, 1)
	time.AfterFunc(time.Second, func() { resumed <- syscall.Kill(walsender, syscall.SIGCONT) })
	bounded, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	ended := catalog.EndOwnSessions(bounded, own, "shop")
	_, dropped := own.Exec(ctx(t), "DROP DATABASE shop")
	if err := errors.Join(ended, dropped, <-resumed); err != nil {
		t.Error(err)
	}
}
