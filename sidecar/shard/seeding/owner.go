package seeding

import (
	"context"
	"fmt"
	"slices"

	"quorate/sidecar/cluster"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/postgres/pgserver/purpose"
)

// RequireOwn returns an error, and changes nothing, if the server belongs to another region or
// cluster: with a wrong address in postgres.dsn, that region's database would be closed or
// replaced.
func (s *Seeder) RequireOwn(ctx context.Context) error {
	id, _ := s.Member.Current()
	slots, open, err := s.Server.OwnSlots(ctx)
	if err != nil || len(slots) == 0 || slices.ContainsFunc(slots, func(slot string) bool { return hadSlot(id, slot) }) {
		return err
	}
	if open {
		conn, err := s.Server.Connect(ctx, purpose.SetUp)
		if err != nil {
			return err
		}
		defer conn.Close(context.WithoutCancel(ctx))
		return s.Server.RequireOwner(ctx, conn, fmt.Sprintf("%016x", s.ClusterID), s.Region.Region)
	}
	// To read a closed database means to open it, and another region may be repairing it.
	for _, r := range s.Region.Current().Regions {
		if r.Name == s.Region.Region || !r.HasDatabase() {
			continue
		}
		if there := s.Peers.Ask(ctx, r.Name, s.ClusterID); there.Incarnation != 0 && slices.Contains(slots, pgserver.InstanceName(there.Incarnation)) {
			return s.Server.BelongsTo("region " + r.Name)
		}
	}
	return nil
}

// hadSlot reports whether a replication slot is that of a database which this region has had.
func hadSlot(id *cluster.Identity, slot string) bool {
	return id.Server != nil && slot == pgserver.InstanceName(id.Server.Incarnation) ||
		slices.ContainsFunc(id.Checkpoints, func(c cluster.Checkpoint) bool { return slot == pgserver.InstanceName(c.Incarnation) })
}
