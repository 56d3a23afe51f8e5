package sidecar

import (
	"context"
	"os"

	"quorate/sidecar/checks/schemaproof"
	"quorate/sidecar/host/config"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/diagnosis"
	"quorate/sidecar/status/health"
)

// proveSchema tries the schema whenever it has changed, until ctx ends.
func (p *process) proveSchema(ctx context.Context, parts *parts) error {
	if p.db == nil {
		return nil
	}
	if os.Getenv(schemaproof.Variable) == "off" {
		p.log.Warn("not trying whether the schema loads, because " + schemaproof.Variable + " is off")
		return nil
	}
	prover := &schemaproof.Prover{Interval: schemaproof.Interval, Changes: parts.region.SchemaChanges, Logger: p.log,
		Due: func() bool {
			state, alone := parts.RegionStatus().State, len(p.cfg.Names(config.Region.HasDatabase)) == 1
			return state == admin.StateFollowing || state == admin.StateLeading && alone
		},
		Try: func(ctx context.Context) error {
			p.diagnose.Scratch.Lock()
			defer p.diagnose.Scratch.Unlock()
			ctx, cancel := context.WithTimeout(ctx, diagnosis.TrySchemaWithin)
			defer cancel()
			return p.db.TrySchema(ctx)
		},
		Discard: func(ctx context.Context) error {
			p.diagnose.Scratch.Lock()
			defer p.diagnose.Scratch.Unlock()
			return p.db.DiscardTriedSchema(ctx)
		},
		Report: func(problem health.Problem) { parts.region.Health().Set(health.Schema, problem) },
	}
	return prover.Run(ctx)
}
