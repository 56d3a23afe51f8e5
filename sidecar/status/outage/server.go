package outage

import (
	"context"
	"errors"
	"fmt"
	"net"
	"syscall"

	"github.com/jackc/pgx/v5/pgconn"

	"quorate/replication/pgsession"
	"quorate/sidecar/host/fixes"
)

// StartServer is the fix for a PostgreSQL server that is not running. A wrong port looks the same to the sidecar.
const StartServer = string(fixes.ReviveServer)

// ServerSilent begins the problem of a PostgreSQL server that has stopped answering in an open session.
const ServerSilent = "PostgreSQL does not answer"

// ServerDown says that the PostgreSQL server of a region is not running. It returns "" unless err shows that.
// votes says whether the region's sidecar has a vote meanwhile.
func ServerDown(region string, votes bool, err error) string {
	failed, ok := errors.AsType[*pgconn.ConnectError](err)
	if !ok {
		return ""
	}
	address := unattended(failed)
	if address == nil {
		return ""
	}
	sidecar := ""
	if votes {
		sidecar = "; its sidecar still votes"
	}
	return fmt.Sprintf("PostgreSQL in %s is not running%s (nothing listens at %s)", region, sidecar, address)
}

// Server words an error of a region's PostgreSQL server for an operator. Any other than a failure to connect keeps its text.
func Server(region string, err error) string {
	if down := ServerDown(region, false, err); down != "" {
		return down
	}
	if _, connecting := errors.AsType[*pgconn.ConnectError](err); !connecting {
		return err.Error()
	}
	if refusal, ok := errors.AsType[*pgconn.PgError](err); ok && refusal.Code == pgsession.CodeCannotConnectNow {
		return fmt.Sprintf("PostgreSQL in %s accepts no connections: %s", region, refusal.Message)
	}
	if errors.Is(err, context.DeadlineExceeded) {
		return fmt.Sprintf("PostgreSQL in %s does not answer a login in time", region)
	}
	return err.Error()
}

// unattended returns an address at which the driver has found no server. The driver tries each address of a host,
// with and without TLS, so the result is nil if any attempt has got further.
func unattended(err error) (address net.Addr) {
	switch e := err.(type) {
	case *net.OpError:
		if e.Op == "dial" && (errors.Is(e, syscall.ECONNREFUSED) || errors.Is(e, syscall.ENOENT)) {
			return e.Addr
		}
	case interface{ Unwrap() error }:
		return unattended(e.Unwrap())
	case interface{ Unwrap() []error }:
		for _, attempt := range e.Unwrap() {
			if address = unattended(attempt); address == nil {
				break
			}
		}
	}
	return address
}
