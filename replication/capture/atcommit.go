package capture

import "fmt"

// Reason says why a transaction must be decoded at its commit. Its values label a metric.
type Reason string

// The reasons.
const (
	ReasonSchemaChange    Reason = "schema_change"   // the server has discarded the catalog snapshot of another transaction's commit
	ReasonMessage         Reason = "message"         // it has discarded a logical message, or has sent one late
	ReasonRollback        Reason = "rollback"        // it has sent changes that the commit record does not include
	ReasonSubtransactions Reason = "subtransactions" // they are too many to follow
	ReasonPieces          Reason = "pieces"          // the log's present term lacks some
	ReasonLookup          Reason = "lookup"          // a question about the transaction got no answer
	ReasonLockedType      Reason = "locked_type"     // the server waits for the transaction's lock on a composite type
	ReasonServerError     Reason = "server_error"    // the server has failed, perhaps at a row that is rolled back later
)

// Reasons lists all of them.
var Reasons = []Reason{
	ReasonSchemaChange, ReasonMessage, ReasonRollback, ReasonSubtransactions, ReasonPieces, ReasonLookup, ReasonLockedType, ReasonServerError,
}

// AtCommitError ends a stream that cannot pass on a transaction which it has received while that ran. A stream
// without Config.Pieces can, because there the server itself puts the transaction together at its commit.
type AtCommitError struct {
	Xid    uint64 // 0: not known
	Reason Reason
	Err    error
}

func (e *AtCommitError) Error() string {
	return fmt.Sprintf("transaction %d must be decoded at its commit: %v", e.Xid, e.Err)
}

func (e *AtCommitError) Unwrap() error { return e.Err }

func (r *running) atCommit(reason Reason, format string, args ...any) error {
	return &AtCommitError{Xid: r.tx.begin.Xid, Reason: reason, Err: fmt.Errorf(format, args...)}
}
