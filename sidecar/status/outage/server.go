package outage

import (
	"errors"
	"fmt"
	"net"
	"syscall"

	"github.com/jackc/pgx/v5/pgconn"

	"quorate/sidecar/host/fixes"
)

// StartServer is the fix for a PostgreSQL server that is not running. A wrong port looks the same to the sidecar.
const StartServer = string(fixes.ReviveServer)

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
