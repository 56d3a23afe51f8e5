package gateway

import (
	"strings"

	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/sidecar/gateway/localserver"
	"quorate/sidecar/gateway/refusal"
	"quorate/sidecar/postgres/pgwire"
)

const (
	comeBack = "Connect again, and repeat the transaction."
	onePhase = "Quorate does not support two-phase commit. Commit in one phase, and reach the other system through an outbox table or the change feed."
	drawn    = "A session forgets the values that it has drawn when it moves to another leader. Use RETURNING, or ask within the same transaction."
)

// These are the hints for errors of the server, by SQLSTATE or by the function that raises them.
// PostgreSQL does not know that there are other regions.
var (
	adviceToWriters = map[string]string{refusal.CodeAdminShutdown: comeBack, "MarkAsPreparing": onePhase, "lastval": drawn, "currval_oid": drawn}
	adviceToReaders = map[string]string{refusal.CodeAdminShutdown: comeBack, refusal.CodeReadOnly: "Sessions on listen.postgres_read are for reads. To write, connect to listen.postgres: it always reaches the region that leads."}
)

// reasonsIn returns what the errors of a session must say if its greeting has that warning. Only the server's
// region knows which databases are replicated.
func reasonsIn(greeting []byte) (reasons map[string]string) {
	pgwire.KeepMessages(greeting, func(kind byte, body []byte) bool {
		var warning pgproto3.NoticeResponse
		if kind != 'N' || warning.Decode(body) != nil {
			return false
		}
		if why, found := strings.CutPrefix(warning.Message, localserver.ReadOnlySession); found {
			reasons = map[string]string{refusal.CodeReadOnly: why + ". " + warning.Hint}
		}
		return false
	})
	return reasons
}
