// Package refusal has the errors with which a gateway refuses a client, or ends its session.
package refusal

import (
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/sidecar/postgres/pgwire"
)

// SQLSTATEs with which the gateway ends sessions. Drivers take the first three for a
// reason to connect again.
const (
	CodeCancelled         = "57014"
	CodeAdminShutdown     = "57P01"
	CodeCannotConnectNow  = "57P03"
	CodeConnectionFailure = "08006"
	CodeInDoubt           = "08007"
	CodeProtocol          = "08P01"
	CodeTooMany           = "53300"
	CodeNotAuthorized     = "28000"
	CodePassword          = "28P01"
	CodeNotSupported      = "0A000"
	CodeReadOnly          = "25006"
	CodeInvalidValue      = "22023"
	CodeWarning           = "01000"
)

// CodeSerializationFailure says that a transaction was lost with its leader, to programs that have a rule for it.
const CodeSerializationFailure = "40001"

// ElsewhereOrLater is the hint where another region may do better.
const ElsewhereOrLater = "Connect to another region, or try again later."

// Error is an error that a client is told, in the words of PostgreSQL's protocol.
type Error struct {
	Code, Message, Detail, Hint string
	Raw                         []byte // the server's own message, instead of all these
}

// New returns an Error without detail and hint.
func New(code, format string, args ...any) *Error {
	return &Error{Code: code, Message: fmt.Sprintf(format, args...)}
}

// InDoubt returns the same for a client that does not know whether its transaction was
// committed. Applications read the id from the detail.
func (r *Error) InDoubt(id string) *Error {
	return &Error{Code: CodeInDoubt, Message: r.Message + "; the transaction may have been committed", Detail: id,
		Hint: "SELECT quorate.outcome('" + id + "') tells whether it was."}
}

// Settled returns the same for a client whose transaction has a known outcome. id may be empty. The codes are
// those of a transaction in doubt, for which applications have a rule already.
func (r *Error) Settled(id string, committed bool) *Error {
	known := &Error{Code: CodeInDoubt, Message: r.Message + "; the transaction was not committed", Detail: id, Hint: "Connect again, and repeat it."}
	if committed {
		known.Message, known.Hint = r.Message+"; the transaction was committed", "Its result is lost. Do not repeat it."
	}
	if id == "" {
		known.Code = CodeConnectionFailure
	}
	return known
}

// Because returns the same with a sentence that says why the session has not gone on. The detail of a
// transaction in doubt stays its id.
func (r *Error) Because(sentence string) *Error {
	explained := *r
	if r.Code == CodeInDoubt {
		explained.Hint += " " + sentence
	} else {
		explained.Detail = strings.TrimSpace(r.Detail + " " + sentence)
	}
	return &explained
}

// Error implements error. It contains nothing of the server's own message.
func (r *Error) Error() string {
	if r.Raw != nil {
		return "refused by the server's region with SQLSTATE " + pgwire.ErrorCode(r.Raw[min(pgwire.HeaderBytes, len(r.Raw)):])
	}
	return r.Message
}

// Encode returns the message that ends a session.
func (r *Error) Encode() []byte {
	if r.Raw != nil {
		return r.Raw
	}
	m := pgproto3.ErrorResponse{Severity: "FATAL", SeverityUnlocalized: "FATAL", Code: r.Code, Message: r.Message, Detail: r.Detail, Hint: r.Hint}
	b, err := m.Encode(nil)
	if err != nil { // only of messages beyond 1 GiB
		return nil
	}
	return b
}
