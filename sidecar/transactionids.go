package sidecar

import (
	"context"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/sidecar/host/config"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/sidecar/region/xidfloor"
	"quorate/sidecar/shard"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/health"
)

// newIDKeeper returns what keeps this region's transaction ids from falling behind. It runs from the
// sidecar's start, so that a new server catches up while it is seeded.
func (p *process) newIDKeeper() *xidfloor.Keeper {
	advance := p.cfg.Postgres.AdvanceTransactionIDs
	cfg := xidfloor.Config{Region: p.cfg.Region, Advance: advance == nil || *advance, Dial: p.peers.Conn, Logger: p.log,
		Connect: func(ctx context.Context) (*pgx.Conn, error) { return p.db.ConnectToServer(ctx, purpose.TransactionIDs) }}
	cfg.ConnectToWatch = func(ctx context.Context) (*pgx.Conn, error) {
		return p.db.ConnectToServer(ctx, purpose.TransactionIDWatch)
	}
	cfg.Answered = p.db.Answered
	cfg.Others = func() []string {
		return p.cfg.Names(func(r config.Region) bool { return r.HasDatabase() && r.Name != p.cfg.Region })
	}
	return xidfloor.New(cfg)
}

// keepIDs connects the keeper with the region.
func (p *parts) keepIDs(ids *xidfloor.Keeper) {
	ids.Join(p)
	p.region.Health().AddSource(func(_ string, _ time.Time, r *health.Report) { r.Add(health.TransactionIDs, health.Of(ids.Problem())) })
	p.region.Shards().AddToStatus(func(_ string, r *admin.RegionStatus) {
		if unfit, _ := ids.Unfit(); unfit {
			r.Unfit, _ = ids.Problem()
		}
	})
}

// Leads implements xidfloor.Member.
func (p *parts) Leads() bool {
	return slices.ContainsFunc(p.region.Shards().All(), func(s *shard.Shard) bool { return s.Leader() == p.cfg.Region })
}

// Interrupted implements xidfloor.Member.
func (p *parts) Interrupted() bool {
	return slices.ContainsFunc(p.region.Shards().All(), (*shard.Shard).Interrupted)
}

// transactionIDs returns the keeper for the shards; nil in a witness.
func (p *process) transactionIDs() shard.TransactionIDs {
	if p.ids == nil {
		return nil
	}
	return p.ids
}

// transactionIDToReach returns the id that a new server must reach before it can lead. A witness does not know it.
func (p *process) transactionIDToReach() uint64 {
	if p.ids == nil {
		return 0
	}
	return p.ids.Floor()
}
