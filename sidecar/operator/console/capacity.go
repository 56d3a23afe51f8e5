package console

import (
	"context"
	"time"

	"google.golang.org/grpc"

	"quorate/sidecar/operator/console/consolepb"
)

// capacityWithin is how long a region may take to look at its disks, and to ask PostgreSQL for its directory.
const capacityWithin = 2 * time.Second

// capacity returns what can run out, by region. Regions that do not answer, or run an older version, are missing.
func (c *Console) capacity(ctx context.Context) (map[string]*consolepb.CapacityReply, error) {
	all := askRegions(ctx, c, 2*capacityWithin, func(ctx context.Context, conn *grpc.ClientConn) (*consolepb.CapacityReply, error) {
		return consolepb.NewConsoleClient(conn).Capacity(ctx, &consolepb.CapacityRequest{})
	})
	all[c.cfg.Region] = c.ownCapacity(ctx)
	return all, nil
}

func (c *Console) ownCapacity(ctx context.Context) *consolepb.CapacityReply {
	if c.cfg.Capacity == nil {
		return &consolepb.CapacityReply{}
	}
	ctx, cancel := context.WithTimeout(ctx, capacityWithin)
	defer cancel()
	return c.cfg.Capacity(ctx)
}

func (s peerService) Capacity(ctx context.Context, _ *consolepb.CapacityRequest) (*consolepb.CapacityReply, error) {
	return s.console.ownCapacity(ctx), nil
}
