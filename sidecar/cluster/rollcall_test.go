package cluster

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"

	"quorate/paxosgroup"
	"quorate/sidecar/cluster/sidecarpb"
	"quorate/sidecar/host/config"
	"quorate/test/eventually"
)

// busy is a region that holds its answer about the shards back until the leader has given up, once.
type busy struct {
	sidecarpb.UnimplementedShardsServer
	missed atomic.Bool
}

func (b *busy) States(ctx context.Context, _ *sidecarpb.ShardStatesRequest) (*sidecarpb.ShardStatesReply, error) {
	if !b.missed.Swap(true) {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	return &sidecarpb.ShardStatesReply{Shards: map[string]*sidecarpb.RegionReply{"eu": {ReplicaId: 2}}}, nil
}

func TestLateRegionCountsAfterAnotherQuestion(t *testing.T) {
	l, server := listenLocally(t), grpc.NewServer()
	sidecarpb.RegisterShardsServer(server, &busy{})
	go func() { _ = server.Serve(l) }() // until Stop
	defer server.Stop()
	cfg := &config.Config{Region: "r1", Regions: []config.Region{{Name: "r1"}, {Name: "r2", Peer: l.Addr().String()}}}
	clients := NewClients(cfg, plain(t, cfg))
	defer clients.Close()
	own, other := paxosgroup.Member{ID: 1, Region: "r1"}, paxosgroup.Member{ID: 2, Region: "r2"}
	roll := &rollCall{own: own, beside: AskAll(t.Context(), 1, []*Regions{NewRegions(cfg, clients).In("eu")})}
	answers := roll.answersIn(1)
	if !answers(own) || answers(other) {
		t.Fatalf("after a late answer this region counts: %v, and the late one: %v", answers(own), answers(other))
	}
	// A busy machine may make further answers late.
	eventually.True(t, time.Minute, "the region counts", func() bool {
		roll.again(t.Context())
		return answers(other)
	})
	if answers(paxosgroup.Member{ID: 3, Region: "r2"}) || roll.answersIn(0)(other) {
		t.Error("the answer counts for another replica, or in another group")
	}
}
