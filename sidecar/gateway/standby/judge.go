package standby

import (
	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/replication/sqltext"
	"quorate/sidecar/gateway/refusal"
)

// Session is what decides whether a hazard concerns a session.
type Session interface {
	// Leads reports whether its server's region leads the shard of a schema.
	Leads(schema string) bool
	// LeadsShards reports whether that region leads any shard, and whether it leads all.
	LeadsShards() (some, all bool)
	// ChoseLevel reports whether the session has chosen a level of reading.
	ChoseLevel() bool
}

const toLeader = "Connect to listen.postgres: it always reaches the region that leads."

// Judge returns the ErrorResponse that a statement with these references gets instead of its result, or a NoticeResponse that it
// gets too; nil: neither.
func (h Hazards) Judge(references []sqltext.Reference, s Session) (message []byte) {
	for _, r := range references {
		for _, one := range h.of(r) {
			why := one.refusal(s)
			if why == nil {
				continue
			}
			if r.Kind != sqltext.Dumps {
				why.Severity, why.SeverityUnlocalized = "ERROR", "ERROR"
				message, _ = why.Encode(nil) // only a message of gigabytes fails
				return message
			}
			message, _ = (&pgproto3.NoticeResponse{Severity: "WARNING", SeverityUnlocalized: "WARNING", Code: refusal.CodeWarning,
				Message: "a region that does not lead has no rows of unlogged tables", Detail: why.Detail, Hint: toLeader}).Encode(nil)
		}
	}
	return message
}

// refusal returns nil if the session's server gives the right answer.
func (h hazard) refusal(s Session) *pgproto3.ErrorResponse {
	switch some, all := s.LeadsShards(); {
	case all:
	case h.kind == sqltext.Notifies && !some:
		return &pgproto3.ErrorResponse{Code: refusal.CodeReadOnly, Message: "cannot execute NOTIFY in a region that does not lead",
			Detail: "The listeners in other regions would not get the notification.", Hint: toLeader}
	case h.kind == sqltext.ReadsXmin && !s.ChoseLevel():
		return &pgproto3.ErrorResponse{Code: refusal.CodeNotSupported, Message: "cannot read the system column xmin in a region that does not lead",
			Detail: "The leader may give the same value to a newer version of the row, so that a check for concurrent changes would miss one.",
			Hint:   "Read the row on listen.postgres, or use a version column. If the value never goes to another server, SET quorate.read = local allows it."}
	case h.kind == sqltext.Reads && !s.Leads(h.schema):
		why := &pgproto3.ErrorResponse{Code: refusal.CodeNotSupported, Message: "cannot access unlogged relations in a region that does not lead", Hint: toLeader}
		if name := h.schema + "." + h.table; sqltext.IsASCII(name) { // the client's encoding may not be the server's
			why.Detail = "Table " + name + " is unlogged, so only its leader has its rows."
		}
		return why
	}
	return nil
}
