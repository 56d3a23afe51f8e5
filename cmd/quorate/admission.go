package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"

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

// readRules takes note of the server's pg_hba.conf. A file with an error counts as empty, and is among what the server lacks.
func (in *initial) readRules(ctx context.Context, conn *pgx.Conn) error {
	rules, err := admission.Read(ctx, conn)
	if _, unknown := errors.AsType[*admission.UnknownError](err); unknown {
		return nil
	}
	if err == nil {
		in.rules = *rules
	}
	return err
}

// tellAdmission prints the line of pg_hba.conf that the applications of a new cluster need.
func (in *initial) tellAdmission(log io.Writer) {
	kind := "host"
	if in.rules.TLS && !in.insecure {
		kind = "hostssl"
	}
	if !in.rules.AdmitsOthers() {
		fmt.Fprintln(log, "-- pg_hba.conf admits no other machine yet.")
	}
	fmt.Fprintln(log, "-- The gateway admits a client by its own line of pg_hba.conf. Applications on other machines need a line like this")
	fmt.Fprintln(log, "-- in every region, with their database, role and network, and then a reload of the server:")
	fmt.Fprintf(log, "--   %s  app  shop  10.9.0.0/24  scram-sha-256\n", kind)
}

// tellLackingLines prints those of the cluster's lines of pg_hba.conf and pg_ident.conf that this server does not have.
func (in *initial) tellLackingLines(log io.Writer, hbaLines, identLines []string) {
	ownLines, _ := in.rules.Shared()
	tellMissing(log, "pg_hba.conf lacks these lines of the cluster, and decides about the applications when this region leads", hbaLines, ownLines)
	var ownMappings []string // also those to which no line refers yet
	for _, m := range in.rules.Mappings {
		ownMappings = append(ownMappings, m.String())
	}
	tellMissing(log, "pg_ident.conf lacks these lines, to which the cluster's pg_hba.conf refers with map=", identLines, ownMappings)
}

func tellMissing(log io.Writer, heading string, theirs, own []string) {
	lacking := slices.DeleteFunc(slices.Clone(theirs), func(line string) bool { return slices.Contains(own, line) })
	if len(lacking) == 0 {
		return
	}
	fmt.Fprintf(log, "-- %s. Add them as the other regions have them, and reload:\n", heading)
	for _, line := range lacking {
		fmt.Fprintln(log, "--  ", line)
	}
}
