package outage

import (
	"context"
	"fmt"
	"net"
	"os"
	"syscall"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
)

func TestServerDown(t *testing.T) {
	// connect returns the driver's error when the attempt at each port fails as given.
	connect := func(failures map[string]syscall.Errno) error {
		cfg, err := pgconn.ParseConfig("host=127.0.0.1,127.0.0.1 port=5432,5433 sslmode=prefer")
		if err != nil {
			t.Fatal(err)
		}
		cfg.DialFunc = func(_ context.Context, network, address string) (net.Conn, error) {
			at, _ := net.ResolveTCPAddr(network, address)
			return nil, &net.OpError{Op: "dial", Net: network, Addr: at, Err: os.NewSyscallError("connect", failures[fmt.Sprint(at.Port)])}
		}
		_, err = pgconn.ConnectConfig(t.Context(), cfg)
		return fmt.Errorf("connect to PostgreSQL: %w", err)
	}
	refused := connect(map[string]syscall.Errno{"5432": syscall.ECONNREFUSED, "5433": syscall.ECONNREFUSED})
	for _, tc := range []struct {
		name  string
		votes bool
		err   error
		want  string
	}{
		{"a voter", true, refused, "PostgreSQL in r1 is not running; its sidecar still votes (nothing listens at 127.0.0.1:5433)"},
		{"a learner", false, refused, "PostgreSQL in r1 is not running (nothing listens at 127.0.0.1:5433)"},
		{"one address may have a server", true, connect(map[string]syscall.Errno{"5432": syscall.ETIMEDOUT, "5433": syscall.ECONNREFUSED}), ""},
		{"another program refuses", true, &net.OpError{Op: "dial", Addr: &net.TCPAddr{}, Err: syscall.ECONNREFUSED}, ""},
	} {
		if got := ServerDown("r1", tc.votes, tc.err); got != tc.want {
			t.Errorf("%s: got %q, want %q", tc.name, got, tc.want)
		}
	}
}

func TestServerThatRuns(t *testing.T) {
	for want, failure := range map[string]error{
		"PostgreSQL in r1 does not answer a login in time":                            context.DeadlineExceeded,
		"PostgreSQL in r1 accepts no connections: the database system is starting up": &pgconn.PgError{Code: "57P03", Message: "the database system is starting up"},
	} {
		cfg, err := pgconn.ParseConfig("host=127.0.0.1 port=5432 sslmode=disable")
		if err != nil {
			t.Fatal(err)
		}
		cfg.DialFunc = func(context.Context, string, string) (net.Conn, error) { return nil, failure }
		_, err = pgconn.ConnectConfig(t.Context(), cfg)
		if got := Server("r1", err); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
		if got := Server("r1", failure); got != failure.Error() {
			t.Errorf("an error of an open session has become %q", got)
		}
	}
}
