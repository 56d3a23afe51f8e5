package pgserver

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

// Many callers use one session. It is replaced when the server ends it, and closed when nobody needs it.
func TestSharedConn(t *testing.T) {
	server := postgrestest.Start(t, nil)
	admin := postgrestest.Connect(t, server, "postgres")
	var opened atomic.Int32
	connect := func(ctx context.Context) (*pgx.Conn, error) {
		opened.Add(1)
		return pgx.Connect(ctx, server.DSN("template1"))
	}
	shared := NewSharedConn()
	use := func() {
		if err := shared.Do(t.Context(), connect, func(ctx context.Context, conn *pgx.Conn) error { return conn.Ping(ctx) }); err != nil {
			t.Error(err)
		}
	}
	var callers sync.WaitGroup
	for range 50 {
		callers.Go(use)
	}
	callers.Wait()
	postgrestest.Exec(t, admin, "SELECT pg_terminate_backend(pid, 10000) FROM pg_stat_activity WHERE datname = 'template1'")
	use()
	if n := opened.Load(); n != 2 {
		t.Errorf("%d connections were opened, want 2", n)
	}
	postgrestest.Exec(t, admin, "CREATE DATABASE copy TEMPLATE template1") // fails while that has a session
}
