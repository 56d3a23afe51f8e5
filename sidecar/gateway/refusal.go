package gateway

import (
	"fmt"

	"github.com/jackc/pgx/v5/pgproto3"
)

// SQLSTATEs with which the gateway ends sessions. Drivers take the first three for a
// reason to connect again.
const (
	codeAdminShutdown     = "57P01"
	codeCannotConnectNow  = "57P03"
	codeConnectionFailure = "08006"
	codeInDoubt           = "08007"
	codeProtocol          = "08P01"
	codeTooMany           = "53300"
	codeNotAuthorized     = "28000"
	codePassword          = "28P01"
	codeNotSupported      = "0A000"
	codeReadOnly          = "25006"
	codeInvalidValue      = "22023"
	codeWarning           = "01000"
)

const elsewhereOrLater = "Connect to another region, or try again later."

// refusal is an error that a client is told, in the words of PostgreSQL's protocol.
type refusal struct {
	code, message, detail, hint string
	raw                         []byte // the server's own message, instead of all these
}

func refuse(code, format string, args ...any) *refusal {
	return &refusal{code: code, message: fmt.Sprintf(format, args...)}
}

// inDoubt returns the same for a client that does not know whether its transaction was
// committed. Applications read the id from the detail.
func (r *refusal) inDoubt(id string) *refusal {
	return &refusal{code: codeInDoubt, message: r.message + "; the transaction may have been committed", detail: id,
		hint: "SELECT quorate.outcome('" + id + "') tells whether it was."}
}

// settled returns the same for a client whose transaction has a known outcome. id may be empty. The codes are
// those of a transaction in doubt, for which applications have a rule already.
func (r *refusal) settled(id string, committed bool) *refusal {
	known := &refusal{code: codeInDoubt, message: r.message + "; the transaction was not committed", detail: id, hint: "Connect again, and repeat it."}
	if committed {
		known.message, known.hint = r.message+"; the transaction was committed", "Its result is lost. Do not repeat it."
	}
	if id == "" {
		known.code = codeConnectionFailure
	}
	return known
}

// Error implements error. It contains nothing of the server's own message.
func (r *refusal) Error() string {
	if r.raw != nil {
		return "refused by PostgreSQL"
	}
	return r.message
}

// encode returns the message that ends a session.
func (r *refusal) encode() []byte {
	if r.raw != nil {
		return r.raw
	}
	m := pgproto3.ErrorResponse{Severity: "FATAL", SeverityUnlocalized: "FATAL", Code: r.code, Message: r.message, Detail: r.detail, Hint: r.hint}
	b, err := m.Encode(nil)
	if err != nil { // only of messages beyond 1 GiB
		return nil
	}
	return b
}
