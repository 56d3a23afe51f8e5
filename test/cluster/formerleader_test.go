package cluster

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// TestFormerLeaderEndsDirectSessions transfers leadership away from direct listeners, which would hear nothing any more.
func TestFormerLeaderEndsDirectSessions(t *testing.T) {
	t.Parallel()
	c := Start(t, Options{Regions: 3})
	leader := c.Leader()
	others := c.without(leader)
	c.Exec(leader, "CREATE ROLE worker LOGIN PASSWORD 'secret'")
	c.AwaitEqual()
	session := func(dsn, role string, statements ...string) *pgx.Conn {
		cfg, err := pgx.ParseConfig(dsn)
		if err != nil {
			t.Fatal(err)
		}
		if role != "" {
			cfg.User, cfg.Password = role, "secret"
		}
		conn, err := pgx.ConnectConfig(t.Context(), cfg)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close(context.Background()) })
		must(t, conn, statements...)
		return conn
	}
	ending := []*pgx.Conn{session(c.DSN(leader), "worker", "LISTEN jobs", "SELECT 1"), session(c.DSN(leader), "", "LISTEN jobs")}
	staying := []*pgx.Conn{session(c.DSN(leader), "", "SELECT 1"), session(c.DSN(others[0]), "worker", "SELECT 1"), session(c.DSN(others[1]), "worker", "SELECT 1"),
		session(c.GatewayAt(leader, "gateway_read", ""), "worker", "LISTEN jobs"), session(c.GatewayAt(leader, "gateway", ""), "worker", "LISTEN jobs")}
	c.HandOver(others[0])
	for i, conn := range ending {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		_, err := conn.WaitForNotification(ctx)
		cancel()
		if ended, is := errors.AsType[*pgconn.PgError](err); !is || ended.Code != "57P01" {
			t.Errorf("direct listener %d gets %v", i, err)
		}
	}
	for _, conn := range staying {
		must(t, conn, "SELECT 1")
	}
}
