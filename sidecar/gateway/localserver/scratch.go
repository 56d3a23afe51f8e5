package localserver

import (
	"fmt"

	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/sidecar/gateway/refusal"
	"quorate/sidecar/postgres/pgwire"
)

// errScratchStays keeps a session from moving: a database of that name in the next region is another one.
var errScratchStays = refusal.New(refusal.CodeNotSupported, "its database is a scratch database, which only the old region has")

// scratch reports whether a client asks for a scratch database, which takes writes and is not replicated.
func (a *localAttempt) scratch() bool {
	return !a.target.replicated && !pgwire.IsReplication(a.request.Parameters) && a.local.db.IsScratch(a.target.name)
}

// scratchWarning tells a client that what it writes there is promised less than elsewhere.
func scratchWarning(region string) ([]byte, error) {
	return (&pgproto3.NoticeResponse{Severity: "WARNING", SeverityUnlocalized: "WARNING", Code: refusal.CodeWarning,
		Message: fmt.Sprintf("this is a scratch database: it is not replicated, and only region %s has it", region),
		Hint:    "Keep nothing here that must survive a change of leader."}).Encode(nil)
}
