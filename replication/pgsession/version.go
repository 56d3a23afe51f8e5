package pgsession

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"strconv"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"quorate/replication/pgversion"
)

// servers holds the version of each server, by address. One that refuses an unknown setting writes
// that into its log.
var servers sync.Map

type version struct {
	num   int // like server_version_num; 0: not known
	found time.Time
}

// askAgain is how long a version counts if connections fail, perhaps because the server was
// upgraded meanwhile.
const askAgain = 10 * time.Minute

// assumed returns the version for which a connection is tried first.
func (v version) assumed() int { return cmp.Or(v.num, pgversion.Newest*10000) }

// forgetIfOld forgets the server's version after a failed connection, unless that version was found just now.
func (v version) forgetIfOld(cfg *pgconn.Config) {
	if time.Since(v.found) > askAgain {
		servers.Delete(address(cfg))
	}
}

// versionAt returns the version of a server. At first it asks in database postgres, where the sidecar's role
// must be let in anyway and applications have no triggers.
func versionAt(ctx context.Context, cfg *pgconn.Config, sessionName string) version {
	if known, is := servers.Load(address(cfg)); is {
		return known.(version)
	}
	if deadline, has := ctx.Deadline(); has { // A lock may keep sessions out of that database, but not out of the caller's.
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, time.Until(deadline)/2)
		defer cancel()
	}
	there := cfg.Copy()
	there.Database = "postgres"
	there.RuntimeParams = Options{Name: sessionName}.parameters(nil, nil)
	conn, err := pgconn.ConnectConfig(ctx, there)
	if err != nil { // the caller finds out why, if it is not for that database
		return version{found: time.Now()}
	}
	defer closeWith(conn.Close)
	v := versionOf(conn)
	servers.Store(address(cfg), v)
	return v
}

func versionOf(conn *pgconn.PgConn) version {
	var major, minor int
	_, _ = fmt.Sscanf(conn.ParameterStatus("server_version"), "%d.%d", &major, &minor) // 17rc1 has no minor release
	return version{major*10000 + minor, time.Now()}
}

func address(cfg *pgconn.Config) string {
	return net.JoinHostPort(cfg.Host, strconv.Itoa(int(cfg.Port)))
}
