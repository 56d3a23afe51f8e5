package gateway

import (
	"fmt"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/sidecar/gateway/refusal"
	"quorate/sidecar/host/config"
	"quorate/sidecar/postgres/pgwire"
)

func TestLimitsOfSessions(t *testing.T) {
	all := newSessions(config.Gateway{SessionsMax: 3, SessionsPerAddressMax: 2})
	first := &session{host: "10.0.0.1"}
	add := func(s *session, refused string) {
		t.Helper()
		err := all.add(s, 0, 0)
		if refused == "" && err != nil || refused != "" && (err == nil || !strings.Contains(err.Error(), refused)) {
			t.Errorf("a session from %s: %v, want %q", s.host, err, refused)
		}
	}
	add(first, "")
	add(&session{host: "10.0.0.1"}, "")
	add(&session{host: "10.0.0.1"}, "2 sessions from address 10.0.0.1")
	add(&session{host: "10.0.0.2"}, "")
	add(&session{host: "10.0.0.3"}, "3 sessions")
	all.remove(first)
	add(&session{host: "10.0.0.1"}, "")
}

func keyOf(conn *pgx.Conn) pgwire.CancelKey {
	return pgwire.CancelKey{Process: conn.PgConn().PID(), Secret: string(conn.PgConn().SecretKey())}
}

// A driver knows the server's process number. Cancel requests work through every region, also after a move.
func testProcessNumbers(t *testing.T, all *regions) {
	defer all.elect("r1")
	cancelled := func(conn *pgx.Conn, leader, want string, cancel func(admin *pgx.Conn)) {
		t.Helper()
		admin := postgrestest.Connect(t, all.servers[leader], "app")
		defer admin.Close(t.Context())
		ended := make(chan error, 1)
		go func() {
			_, err := conn.Exec(t.Context(), "SELECT pg_sleep(20)")
			ended <- err
		}()
		awaitRow(t, admin, "SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep'")
		cancel(admin)
		if err := <-ended; code(err) != want {
			t.Errorf("process %d: %v, want %s", conn.PgConn().PID(), err, want)
		}
	}
	for _, from := range all.names {
		all.elect("r1")
		conn := connect(t, all.dsn(from, "client:secret", ""))
		key := keyOf(conn)
		for function, want := range map[string]string{"pg_cancel_backend": "57014", "pg_terminate_backend": refusal.CodeAdminShutdown} {
			conn := connect(t, all.dsn(from, "client:secret", ""))
			cancelled(conn, "r1", want, func(admin *pgx.Conn) {
				postgrestest.Exec(t, admin, fmt.Sprintf("SELECT %s(%d)", function, conn.PgConn().PID()))
			})
		}
		if all.gateways[from].sessions.find(pgwire.CancelKey{Process: key.Process, Secret: "none"}) != nil {
			t.Error("the process number is enough to cancel")
		}
		for _, leader := range all.names {
			if leader != "r1" {
				all.transfer(t, "r1", leader, false)
				_ = port(t, conn)
			}
			for _, through := range all.gateways {
				cancelled(conn, leader, "57014", func(*pgx.Conn) { through.cancel(t.Context(), key) })
			}
		}
		conn.Close(t.Context())
	}
}
