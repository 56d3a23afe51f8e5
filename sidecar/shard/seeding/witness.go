package seeding

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"google.golang.org/grpc"

	"quorate/paxosgroup"
	"quorate/sidecar/cluster"
	"quorate/sidecar/cluster/sidecarpb"
	"quorate/sidecar/host/config"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/fanout"
)

// begin is where a region's log of a shard begins.
type begin struct {
	base    paxosgroup.Base
	kind    string // of the region's member
	durable paxosgroup.Slot
}

// beginOf asks a region for it.
func beginOf(ctx context.Context, conn *grpc.ClientConn, clusterID uint64, shard string) (b begin, err error) {
	var encoded []byte
	var state *sidecarpb.RegionReply
	if shard == admin.MainShard {
		c := sidecarpb.NewClusterClient(conn)
		if state, err = c.Region(ctx, &sidecarpb.RegionRequest{ClusterId: clusterID}); err != nil {
			return b, err
		}
		reply, err := c.Base(ctx, &sidecarpb.BaseRequest{ClusterId: clusterID})
		if err != nil {
			return b, err
		}
		encoded = reply.Base
	} else {
		reply, err := sidecarpb.NewShardsClient(conn).Begins(ctx, &sidecarpb.ShardBeginsRequest{ClusterId: clusterID})
		if err != nil {
			return b, err
		}
		for _, one := range reply.Shards {
			var record cluster.ShardRecord
			if err := json.Unmarshal(one.Record, &record); err != nil {
				return b, err
			}
			if record.Name == shard {
				encoded, state = one.Base, one.State
			}
		}
		if state == nil {
			return b, fmt.Errorf("no shard %q there", shard)
		}
	}
	b.base, err = paxosgroup.DecodeBase(encoded)
	b.kind, b.durable = state.Kind, paxosgroup.Slot(state.Durable)
	return b, err
}

// WitnessBase returns a slot where a witness's log of a shard may begin, at or above the
// given one: the lowest at which another region's log begins. Everything below is on
// disk in enough databases that this log is not needed. A gateway's is never needed, and
// members tells whether this region is one.
func WitnessBase(ctx context.Context, cfg *config.Config, members paxosgroup.Membership, peers *cluster.Clients, clusterID uint64, shard string, from paxosgroup.Slot) (paxosgroup.Base, error) {
	others := cfg.Names(func(r config.Region) bool { return r.Name != cfg.Region && !r.IsGateway() })
	begins := fanout.Ask(ctx, others, 2*time.Second, func(ctx context.Context, region string) (begin, error) {
		conn, err := peers.Conn(region)
		if err != nil {
			return begin{}, err
		}
		return beginOf(ctx, conn, clusterID, shard)
	})
	var bases []paxosgroup.Base
	var durable []paxosgroup.Slot
	for _, b := range begins.NearestFirst() {
		bases = append(bases, b.base)
		if b.kind == cluster.MemberKind(paxosgroup.Voter) {
			durable = append(durable, b.durable)
		}
	}
	var best *paxosgroup.Base
	short := false
	for i := range bases {
		b := &bases[i]
		if b.Slot < from {
			continue
		}
		holding := 0
		for _, d := range durable {
			if d >= b.Slot {
				holding++
			}
		}
		if holding < HoldersNeeded(b.Membership) && b.Slot > 0 && !cluster.OwnIsGateway(cfg, members) {
			short = true
			continue
		}
		if best == nil || b.Slot < best.Slot {
			best = b
		}
	}
	switch {
	case best != nil:
		return *best, nil
	case short:
		return paxosgroup.Base{}, fmt.Errorf("too few of the regions that answer have on disk what the other logs no longer hold")
	}
	return paxosgroup.Base{}, fmt.Errorf("no region says where its log begins")
}

// HoldersNeeded is the number of databases that must have a slot on disk before a
// witness may truncate it: a majority of them, and at least one more than the regions
// whose loss must lose nothing.
func HoldersNeeded(m paxosgroup.Membership) int {
	return max(cluster.DatabasesOf(m)/2+1, cluster.Durability(m)+1)
}
