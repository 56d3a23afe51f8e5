package gateway

import (
	"cmp"
	"fmt"

	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/sidecar/gateway/refusal"
)

const everyServer = "Run it on the server of every region, or the next leader will not have the change."

// oneServer implements tracker.Warner for a session. The tracker calls it under the session's mu.
type oneServer struct {
	session         *session
	ownRole         func(name string) bool // nil: none is known
	replicatesRoles bool
}

// OwnRole implements tracker.Warner.
func (w oneServer) OwnRole(name string) bool {
	return w.ownRole != nil && w.ownRole(cmp.Or(name, w.session.request.Parameters["user"]))
}

// Warning implements tracker.Warner.
func (w oneServer) Warning(tag []byte, ownPassword bool) []byte {
	var message, hint string
	switch string(tag) {
	case "ALTER SYSTEM":
		hint = everyServer + " paxosctl doctor names settings that differ."
	case "CREATE TABLESPACE", "ALTER TABLESPACE", "DROP TABLESPACE":
		hint = everyServer
	case "REINDEX":
		hint = "Each region has its own indexes. Run it on the server of every region that needs it."
	case "ALTER ROLE", "CREATE ROLE", "DROP ROLE", "GRANT ROLE", "REVOKE ROLE":
		switch {
		case !w.replicatesRoles:
			hint = everyServer + " Roles are not replicated, because replicate_roles is false."
		case ownPassword && string(tag) == "ALTER ROLE":
			message = "the password changes on the server of region %s, but not all regions follow it"
			hint = "A region keeps its own password of a role if its sidecar logs in with that, or if it lists superuser_password in postgres.intended_differences. " +
				"Set the password on those servers too, or they will accept the old one."
		}
	}
	if hint == "" {
		return nil
	}
	message = cmp.Or(message, string(tag)+" changes only the server of region %s")
	warning, _ := (&pgproto3.NoticeResponse{Severity: "WARNING", SeverityUnlocalized: "WARNING", Code: refusal.CodeWarning,
		Message: fmt.Sprintf(message, w.session.backend.Region), Hint: hint}).Encode(nil) // only a message of gigabytes fails
	return warning
}
