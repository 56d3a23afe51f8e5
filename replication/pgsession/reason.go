package pgsession

import (
	"cmp"
	"context"
	"log/slog"
	"strings"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
)

// Reason says why a session is ended. Its String is the label in the log and in the metric.
type Reason int

// The reasons. The table reasons explains each.
const (
	ForReplay Reason = iota
	ForNextval
	ForCatalogLock
	ForFence
	ForClosedDatabase
	ForReadOnlyDefault
	ForDatabaseCommand
	ForRoles
	ForUnconfirmable
	ForLocalDatabase
	ForConnections
	ForUpgrade
	ForOpenTransaction
	ForAbandoned
	ForEarlyCommit
	ForIndexBuild
	ForShutdown
	ForReplacement
	ForSidecar
	ForGateway
	ForDemotion
	reasonCount
)

var reasons = [reasonCount]struct{ label, text string }{
	ForReplay:          {"replay", "it held a lock that replay needed"},
	ForNextval:         {"nextval", "it called nextval in a region that does not lead"},
	ForCatalogLock:     {"catalog_lock", "its lock on a system catalog kept commits or the sidecar waiting"},
	ForFence:           {"fence", "its open transaction was in the way when the region began or ceased to take writes"},
	ForClosedDatabase:  {"database_closed", "the sidecar closed its database to clients"},
	ForReadOnlyDefault: {"read_only_default", "it would have stayed read-only in the new leader, because the server's configuration could not be reloaded"},
	ForDatabaseCommand: {"database_command", "it was in the way of a command that creates, copies, renames or drops a database"},
	ForRoles:           {"roles", "it changed roles, settings or databases in a way that this region could not replicate"},
	ForUnconfirmable:   {"unconfirmable_commit", "it waited in a COMMIT that nothing would have confirmed"},
	ForLocalDatabase:   {"local_database", "its database is not replicated, and was closed to writes"},
	ForConnections:     {"max_connections", "it was idle, and the sidecar needed its connection"},
	ForUpgrade:         {"upgrade", "it held a lock that the upgrade of schema quorate needed"},
	ForOpenTransaction: {"open_transaction", "its open transaction held up the truncation of the log, or the copy for another region"},
	ForAbandoned:       {"abandoned", "its client or its gateway was gone"},
	ForEarlyCommit:     {"early_commit", "its transaction could still commit early, and the region had to stop early commits"},
	ForIndexBuild:      {"index_build", "its concurrent command had outlasted this region's leadership"},
	ForShutdown:        {"shutdown", "the server is about to shut down"},
	ForReplacement:     {"database_replaced", "its database was being replaced, renamed or dropped by Quorate"},
	ForSidecar:         {"sidecar", "it held a replication slot, an origin or a name that belongs to the sidecar"},
	ForGateway:         {"gateway", "its gateway could not let it go on"},
	ForDemotion:        {"demotion", "it was connected directly to a server whose region has ceased to lead"},
}

// Reasons returns all reasons.
func Reasons() (all []Reason) {
	for r := range reasonCount {
		all = append(all, r)
	}
	return all
}

func (r Reason) String() string { return reasons[r].label }

// Like the record of signals, the counts and the logger belong to the process, so that no caller can leave them out.
var (
	endedClients [reasonCount]atomic.Uint64
	endedLog     atomic.Pointer[slog.Logger]
)

// Ended returns how many sessions of clients this process has ended for the reason.
func (r Reason) Ended() uint64 { return endedClients[r].Load() }

// LogEndedTo names the logger for the sessions that Terminate ends. Until then that is slog's default.
func LogEndedTo(log *slog.Logger) { endedLog.Store(log) }

// ReportClosed counts and logs a client's session that a gateway has closed. parameters are those of the client's
// start-up packet, and told is the error that the client got.
func ReportClosed(parameters map[string]string, told error) {
	endedClients[ForGateway].Add(1)
	cmp.Or(endedLog.Load(), slog.Default()).Info(ForGateway.sentence(), "reason", ForGateway.String(), "role", parameters["user"],
		"database", cmp.Or(parameters["database"], parameters["user"]), "application", parameters["application_name"], "told", told)
}

func (r Reason) sentence() string { return "ended a client's session, because " + reasons[r].text }

// namesWithin bounds the query for the names of roles and databases.
const namesWithin = 2 * time.Second

// report counts and logs the sessions of clients that have just been terminated.
func report(ctx context.Context, conn *pgconn.PgConn, reason Reason, clients Sessions) {
	if len(clients) == 0 {
		return
	}
	endedClients[reason].Add(uint64(len(clients)))
	log, names := cmp.Or(endedLog.Load(), slog.Default()), namesOfOIDs(ctx, conn, clients)
	for _, s := range clients {
		log.Info(reason.sentence(), "reason", reason.String(), "pid", s.PID,
			"role", cmp.Or(names["role "+s.role], "OID "+s.role), "database", cmp.Or(names["database "+s.database], s.database), "application", s.Application)
	}
}

// namesOfOIDs looks up the roles and databases of sessions. It waits only briefly, because another session may have locked
// these catalogs. The log then has the OIDs, so an error is not returned.
func namesOfOIDs(ctx context.Context, conn *pgconn.PgConn, of Sessions) map[string]string {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), namesWithin)
	defer cancel()
	var roles, databases []string
	for _, s := range of {
		roles, databases = append(roles, s.role), append(databases, cmp.Or(s.database, "0"))
	}
	rows, _ := queryText(ctx, conn, `SET LOCAL lock_timeout = '250ms';
		SELECT 'role ' || oid, rolname FROM pg_catalog.pg_roles WHERE oid IN (`+strings.Join(roles, ", ")+`)
		UNION ALL SELECT 'database ' || oid, datname FROM pg_catalog.pg_database WHERE oid IN (`+strings.Join(databases, ", ")+`)`, nil)
	names := map[string]string{}
	for _, row := range rows {
		names[string(row[0])] = string(row[1])
	}
	return names
}
