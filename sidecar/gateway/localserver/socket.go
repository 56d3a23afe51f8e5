package localserver

import (
	"context"
	"errors"

	"quorate/sidecar/gateway/refusal"
	"quorate/sidecar/postgres/hba"
	"quorate/sidecar/postgres/pgwire"
)

// nameMax is where the server cuts the names in a start-up packet.
const nameMax = 63

// asking returns who logs in by a start-up packet, as pg_hba.conf sees it on a connection.
func asking(on hba.Client, parameters map[string]string) hba.Client {
	cut := func(name string) string { return name[:min(len(name), nameMax)] }
	on.Role, on.Database = cut(parameters["user"]), cut(parameters["database"])
	if on.Database == "" {
		on.Database = on.Role
	}
	on.Physical = pgwire.IsReplication(parameters) && parameters["replication"] != "database"
	return on
}

// checkUnasked is for a login that the Unix socket has admitted without a password. It does not count if a line rejects
// the same login by TCP: the socket admits the sidecar's user, who is not the one that logs in.
func (a *localAttempt) checkUnasked(ctx context.Context) error {
	h := a.local
	var line *hba.Line
	rules, err := h.rules.Current(ctx, a.password.Loaded)
	if err == nil {
		line, err = rules.LineOf(ctx, h.db.ForLogin, asking(hba.Client{Address: hba.Loopback}, a.request.Parameters))
	}
	if err == nil && (line == nil || line.Method != hba.Reject) {
		return nil
	}
	r := refusal.New(refusal.CodeNotAuthorized, "pg_hba.conf of region %s rejects connection for user %q", h.region, a.request.Parameters["user"])
	if err != nil {
		r.Detail = err.Error()
		r.Message = "pg_hba.conf of region " + h.region + " cannot be evaluated"
	}
	return errors.Join(errKeptOut, r)
}
