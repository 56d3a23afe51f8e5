package gateway

import (
	"net"
	"testing"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sys/unix"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/sidecar/gateway/keepalive"
)

// socketOptions returns the options of the socket on which a gateway serves a client.
func socketOptions(t *testing.T, g *Gateway, conn *pgx.Conn) (got keepalive.Settings) {
	t.Helper()
	for _, s := range g.sessions.every() {
		if s.socket.RemoteAddr().String() != conn.PgConn().Conn().LocalAddr().String() {
			continue
		}
		raw, err := s.socket.(*net.TCPConn).SyscallConn()
		if err == nil {
			err = raw.Control(func(fd uintptr) {
				for i, option := range []int{unix.TCP_KEEPIDLE, unix.TCP_KEEPINTVL, unix.TCP_KEEPCNT, unix.TCP_USER_TIMEOUT} {
					got[i], _ = unix.GetsockoptInt(int(fd), unix.IPPROTO_TCP, option)
				}
			})
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	return got
}

// The sidecar of r1 reaches its server by TCP, and the sidecar of r2 by a Unix socket, on which the server shows none of the settings.
func TestClientSocketsGetTheTCPSettings(t *testing.T) {
	t.Parallel()
	all := start(t)
	g := all.gateways["r2"]
	expect := func(what string, conn *pgx.Conn, want keepalive.Settings) {
		t.Helper()
		if got := socketOptions(t, g, conn); got != want {
			t.Errorf("%s: the socket has %v, want %v", what, got, want)
		}
	}
	onBothPorts := func(what, options string, want keepalive.Settings) {
		t.Helper()
		expect(what+", for a writer", connect(t, all.dsn("r2", "client:secret", options)), want)
		expect(what+", for a reader", connect(t, all.readDSN("r2", "client:secret")+options), want)
	}
	onBothPorts("nothing configured", "", keepalive.Settings{15, 15, 9, 0})

	all.exec(t, "ALTER SYSTEM SET tcp_keepalives_idle = '1min'", "ALTER SYSTEM SET tcp_user_timeout = '5s'")
	all.reload(t)
	onBothPorts("the server's values", "", keepalive.Settings{60, 15, 9, 5000})

	all.exec(t, "ALTER ROLE client IN DATABASE app SET tcp_keepalives_count = 2", "ALTER ROLE client SET tcp_keepalives_count = 3",
		"ALTER DATABASE app SET tcp_user_timeout = 0", "ALTER DATABASE postgres SET tcp_keepalives_interval = 4",
		"ALTER ROLE trusted SET tcp_keepalives_interval = 5")
	onBothPorts("the defaults of the role and the database", "", keepalive.Settings{60, 15, 2, 0})
	onBothPorts("the client's values", "options=-c%20tcp_keepalives_idle%3D7&tcp_user_timeout=8s", keepalive.Settings{7, 15, 2, 8000})

	for _, conn := range []*pgx.Conn{connect(t, all.dsn("r2", "client:secret", "")), connect(t, all.readDSN("r2", "client:secret"))} {
		for _, step := range []struct {
			sql    string
			values []any
			want   keepalive.Settings
		}{
			{sql: "SELECT set_config($1, $2, false)", values: []any{"tcp_keepalives_idle", "20"}, want: keepalive.Settings{20, 15, 2, 0}},
			{sql: "SET tcp_keepalives_idle TO 30; SET SESSION tcp_user_timeout = '2 s'", want: keepalive.Settings{30, 15, 2, 2000}},
			{sql: "SELECT set_config('tcp_keepalives_interval', $1, false)", values: []any{"3"}, want: keepalive.Settings{30, 3, 2, 2000}},
			{sql: "SET tcp_keepalives_count = 0", want: keepalive.Settings{30, 3, 9, 2000}},
			{sql: "SET tcp_keepalives_idle TO DEFAULT; RESET tcp_user_timeout", want: keepalive.Settings{60, 3, 9, 0}},
			{sql: "RESET ALL", want: keepalive.Settings{60, 15, 2, 0}},
		} {
			if _, err := conn.Exec(t.Context(), step.sql, step.values...); err != nil {
				t.Fatal(err)
			}
			expect(step.sql, conn, step.want)
		}
	}

	moving := connect(t, all.dsn("r2", "client:secret", ""))
	postgrestest.Exec(t, moving, "SET tcp_keepalives_idle = 30")
	all.transfer(t, "r1", "r2", false)
	postgrestest.Exec(t, moving, "SELECT")
	expect("after a transfer", moving, keepalive.Settings{30, 15, 2, 0})
}
