package catalog

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"quorate/replication/pgsession"
)

// mayListen is a condition on candidates. PostgreSQL does not show who listens, so it holds for each client that has run
// anything. Superusers operate and monitor a server in any role, and count only if their last statement was LISTEN.
const mayListen = `a.backend_type = 'client backend' AND (a.query <> '' OR a.state = 'disabled')
	AND (a.query ~* '(^|;)\s*listen\M' COLLATE "C" OR NOT EXISTS (SELECT FROM pg_roles r WHERE r.oid = a.usesysid AND r.rolsuper))`

// EndDirectClients terminates the sessions of conn's database that may listen, except for those of the gateways. It does not wait
// for their end. No COMMIT may be waiting for a majority.
func EndDirectClients(ctx context.Context, conn *pgx.Conn, ofGateway func(process uint32) bool) error {
	// A gateway knows its session before that runs anything, so it is asked afterwards.
	database := conn.Config().Database
	var processes []int32
	err := conn.QueryRow(ctx, "SELECT ARRAY(SELECT t.pid FROM ("+candidates+mayListen+") t)", database).Scan(&processes)
	processes = slices.DeleteFunc(processes, func(process int32) bool { return ofGateway(uint32(process)) })
	if err == nil && len(processes) > 0 {
		list := strings.NewReplacer("[", "{", "]", "}", " ", ",").Replace(fmt.Sprint(processes))
		_, err = signal(ctx, conn, pgsession.ForDemotion, "SELECT unnest($1::int[]) AS pid", list)
	}
	if err != nil {
		return fmt.Errorf("terminate the direct sessions: %w", err)
	}
	return nil
}
