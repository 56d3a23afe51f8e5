package main

import (
	"context"
	"log/slog"

	"github.com/jackc/pgx/v5"

	"quorate/replication/preflight"
	"quorate/sidecar/host/config"
	"quorate/sidecar/postgres/admission"
	"quorate/sidecar/postgres/pgserver"
)

// admissionProblems says where the gateway would admit other clients than the server does.
func admissionProblems(ctx context.Context, conn *pgx.Conn, cfg *config.Config) ([]preflight.Problem, error) {
	db, err := pgserver.New(pgserver.Config{Postgres: cfg.Postgres, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		return nil, err
	}
	defer db.Close()
	return db.AdmissionProblems(ctx, conn, admission.Setup{Enforced: cfg.EnforcePgHBA, Exposed: cfg.GatewayIsExposed(), Passwords: true})
}
