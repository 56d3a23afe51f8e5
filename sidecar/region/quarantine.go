package region

import (
	"context"
	"errors"
	"slices"

	"quorate/paxosgroup"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/shard"
)

// finish lets shards that this region leads, and that have nothing to discard, end their
// terms in order before the database is repaired or replaced because of another one. Their
// commits behind the one to be discarded cannot be confirmed, but can become effective.
// Those that do not are discarded with it. Only RunRoles may call it.
func (c *connection) finish(ctx context.Context) error {
	// The caller holds mu.
	goesOn := func(s *shard.Shard) bool {
		return !s.Proposing().IsZero() && !s.Account().Unproposed && s.NoForeignTermSinceOpen()
	}
	c.mu.Lock()
	why, shards := c.region.database.divergent, c.shards.Running()
	// The commits of a server that was restored or replaced count for nothing.
	some := c.region.database.rewindable && slices.ContainsFunc(shards, goesOn)
	if !some {
		c.mu.Unlock()
		return nil
	}
	var over []*shard.Shard
	for _, s := range shards {
		s.AwaitRepair()
		if !goesOn(s) {
			over = append(over, s)
		}
	}
	c.region.held = true
	c.mu.Unlock()
	for _, s := range over {
		s.Group().SetElectable(false)
		s.Group().Resign(paxosgroup.Reason("its database must be repaired or re-seeded: " + why))
	}
	ctx, cancel := context.WithTimeout(ctx, shard.DrainWithin)
	defer cancel()
	if err := c.BlockClients(ctx, c.main); err != nil {
		return err
	}
	end, err := c.session.Nudge(ctx)
	if err != nil {
		return err
	}
	return c.mu.Await(ctx, func() bool {
		return !slices.ContainsFunc(shards, func(s *shard.Shard) bool {
			return goesOn(s) && (c.ledger.Captured < end || s.Unresolved() > 0)
		})
	})
}

// quarantine closes the database: no client reads what will be discarded, and no client
// that waits in COMMIT is told success.
func (c *connection) quarantine(ctx context.Context) error {
	c.mu.Lock()
	why, rewind := c.region.database.divergent, c.region.database.rewindable && c.cfg.Rewind.RowsMax > 0
	defect, from, shards := c.region.database.defect, c.ledger.FirstUnresolved(), c.shards.Running()
	for _, s := range shards {
		s.Quarantine()
	}
	c.region.held = true
	c.mu.WakeWatchers()
	c.mu.Unlock()
	for _, s := range shards {
		s.Group().SetElectable(false)
		s.Group().Resign(paxosgroup.Reason("its database must be repaired or re-seeded: " + why))
	}
	// Record durably that the database stays closed. It stays closed even while there
	// is no disk space for the record.
	mark, end := func(why string) error { return c.member.MarkReplace(defect, why) }, pgserver.ErrReplace
	if rewind {
		mark, end = func(why string) error { return c.member.MarkRewind(why, from) }, errRewind
	}
	if err := errors.Join(mark(why), c.BlockClients(ctx, c.main)); err != nil {
		return err
	}
	return end
}
