package sidecar

import (
	"context"
	"slices"
	"time"

	"quorate/sidecar/checks/profile"
	"quorate/sidecar/host/config"
	"quorate/sidecar/postgres/admission"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/health"
)

// newProfileKeeper returns what compares this region's server with the others'.
func (p *process) newProfileKeeper() *profile.Keeper {
	return profile.New(profile.Config{
		Region: p.cfg.Region, DataDir: p.cfg.DataDir, Intended: p.cfg.Postgres.IntendedDifferences, Server: p.db, Dial: p.peers.Conn, Logger: p.log,
		Rules: func(ctx context.Context) (*admission.Rules, error) { return p.gateway.Local().Rules(ctx) },
		Others: func() []string {
			return p.cfg.Names(func(r config.Region) bool { return r.HasDatabase() && r.Name != p.cfg.Region })
		},
		Voter: func(region string) bool {
			return slices.Contains(p.cfg.Names(func(r config.Region) bool { return r.Kind != config.KindLearner }), region)
		},
	})
}

// showProfiles has HEALTH and the status say what the keeper finds.
func (p *parts) showProfiles(keeper *profile.Keeper) {
	p.region.Health().AddSource(func(_ string, _ time.Time, r *health.Report) { keeper.Report(p.main.TermRegion(), r) })
	p.region.Shards().AddToStatus(func(_ string, r *admin.RegionStatus) {
		if keeper.StaleIndexes() {
			r.Unfit = admin.UnfitIndexes
		}
	})
}
