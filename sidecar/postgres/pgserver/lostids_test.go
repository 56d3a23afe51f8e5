package pgserver

import (
	"context"
	"errors"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/test/eventually"
)

func TestLostIDsAreNotAssignedAgain(t *testing.T) {
	server := postgrestest.Start(t, map[string]string{"wal_writer_delay": "10s", "restart_after_crash": "on"})
	id := func(conn *pgx.Conn) (id uint64) {
		t.Helper()
		if err := conn.QueryRow(t.Context(), "SELECT pg_current_xact_id()::text::int8").Scan(&id); err != nil {
			t.Fatal(err)
		}
		return id
	}
	crashServer := func(*pgx.Conn) error {
		if err := server.Stop(t.Context(), syscall.SIGQUIT); err != nil {
			return err
		}
		_, err := server.Start(t.Context())
		return err
	}
	crashBackend := func(conn *pgx.Conn) error {
		witness, dsn := postgrestest.Connect(t, server, "postgres"), conn.Config().ConnString()
		if err := syscall.Kill(int(conn.PgConn().PID()), syscall.SIGKILL); err != nil {
			return err
		}
		eventually.NoError(t, time.Minute, "the server recovers", func(ctx context.Context) error {
			if witness.Ping(ctx) == nil {
				return errors.New("it has not noticed the crash")
			}
			again, err := pgx.Connect(ctx, dsn)
			if err != nil {
				return err
			}
			return again.Close(ctx)
		})
		return nil
	}
	db := &Server{common: &common{}}
	for i, crash := range []func(*pgx.Conn) error{crashServer, crashBackend} {
		var lost uint64
		var conn *pgx.Conn
		postgrestest.Exec(t, postgrestest.Connect(t, server, "postgres"), "CHECKPOINT")
		for range 5 { // transactions at work, whose WAL nobody has flushed
			conn = postgrestest.Connect(t, server, "postgres")
			postgrestest.Exec(t, conn, "BEGIN")
			lost = id(conn)
		}
		if err := crash(conn); err != nil {
			t.Fatal(err)
		}
		conn = postgrestest.Connect(t, server, "postgres")
		if _, err := db.PassLostIDs(t.Context(), conn); err != nil {
			t.Fatal(err)
		}
		next := id(conn)
		if next <= lost {
			t.Errorf("crash %d: transaction %d after %d was lost", i+1, next, lost)
		}
		if _, err := db.PassLostIDs(t.Context(), conn); err != nil {
			t.Fatal(err)
		}
		if again := id(conn); again != next+1 {
			t.Errorf("crash %d: took ids out of use twice: %d after %d", i+1, again, next)
		}
	}
}
