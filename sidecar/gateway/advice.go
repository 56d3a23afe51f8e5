package gateway

const (
	comeBack = "Connect again, and repeat the transaction."
	onePhase = "Quorate does not support two-phase commit. Commit in one phase, and reach the other system through an outbox table or the change feed."
	drawn    = "A session forgets the values that it has drawn when it moves to another leader. Use RETURNING, or ask within the same transaction."
)

// These are the hints for errors of the server, by SQLSTATE or by the function that raises them.
// PostgreSQL does not know that there are other regions.
var (
	adviceToWriters = map[string]string{codeAdminShutdown: comeBack, "MarkAsPreparing": onePhase, "lastval": drawn, "currval_oid": drawn}
	adviceToReaders = map[string]string{codeAdminShutdown: comeBack, codeReadOnly: "Sessions on listen.postgres_read are for reads. To write, connect to listen.postgres: it always reaches the region that leads."}
)
