package examination

import (
	"context"

	"github.com/jackc/pgx/v5"

	"quorate/sidecar/host/config"
	"quorate/sidecar/postgres/admission"
	"quorate/sidecar/postgres/pgserver"
)

// logins reports where the gateway admits other clients than the server does.
func (e *examination) logins(db *pgserver.Server, cfg *config.Config) serverCheck {
	return serverCheck{"the logins through the gateway", func(ctx context.Context, conn *pgx.Conn) error {
		return e.addProblems(db.AdmissionProblems(ctx, conn, admission.Setup{Enforced: cfg.Current().EnforcePgHBA, Exposed: cfg.GatewayIsExposed()}))
	}}
}
