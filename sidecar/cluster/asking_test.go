package cluster

import (
	"context"
	"testing"

	"google.golang.org/grpc"

	"quorate/sidecar/cluster/sidecarpb"
	"quorate/sidecar/host/config"
)

// twoShards answers about the shards eu and us.
type twoShards struct {
	sidecarpb.UnimplementedShardsServer
	calls int
}

func (c *twoShards) States(context.Context, *sidecarpb.ShardStatesRequest) (*sidecarpb.ShardStatesReply, error) {
	c.calls++
	return &sidecarpb.ShardStatesReply{Shards: map[string]*sidecarpb.RegionReply{"eu": {State: "following", Leader: "eu's"}, "us": {State: "following", Leader: "us's"}}}, nil
}

// A region is asked about all shards at once.
func TestAskAll(t *testing.T) {
	service, l, server := &twoShards{}, listenLocally(t), grpc.NewServer()
	sidecarpb.RegisterShardsServer(server, service)
	go func() { _ = server.Serve(l) }()
	defer server.Stop()
	cfg := &config.Config{Region: "r1", Regions: []config.Region{{Name: "r1"}, {Name: "r2", Peer: l.Addr().String()}}}
	clients := NewClients(cfg, plain(t, cfg))
	defer clients.Close()
	all := NewRegions(cfg, clients)
	eu, us, fresh := all.In("eu"), all.In("us"), all.In("fresh")
	AskAll(t.Context(), 1, []*Regions{eu, us, fresh})
	if eu.Heard("r2").Leader != "eu's" || us.Heard("r2").Leader != "us's" || service.calls != 1 {
		t.Errorf("after %d calls: %+v and %+v", service.calls, eu.Heard("r2"), us.Heard("r2"))
	}
	if s := fresh.now["r2"]; s.Reachable || s.Health == "" {
		t.Errorf("a region that does not know a shard yet: %+v", s)
	}
}

// A question that its caller has cancelled does not make a region silent, but one that has failed does.
func TestCancelledQuestionIsNoSilence(t *testing.T) {
	l, server := listenLocally(t), grpc.NewServer()
	sidecarpb.RegisterShardsServer(server, &twoShards{})
	go func() { _ = server.Serve(l) }()
	defer server.Stop()
	cfg := &config.Config{Region: "r1", Regions: []config.Region{{Name: "r1"}, {Name: "r2", Peer: l.Addr().String()}}}
	clients := NewClients(cfg, plain(t, cfg))
	defer clients.Close()
	eu := NewRegions(cfg, clients).In("eu")
	eu.note("r2", 1, &sidecarpb.RegionReply{}, nil)

	cancelled, cancel := context.WithCancel(t.Context())
	cancel()
	if eu.Ask(cancelled, "r2", 1).Reachable || len(eu.AskEach(cancelled, []string{"r2"}, 1).Silent()) != 1 || len(AskAll(cancelled, 1, []*Regions{eu}).Silent()) != 1 {
		t.Error("a cancelled question has an answer")
	}
	if s := eu.now["r2"]; !s.Reachable || !s.SilentSince.IsZero() {
		t.Errorf("after cancelled questions: %+v", s)
	}
	server.Stop()
	eu.Ask(t.Context(), "r2", 1)
	if s := eu.now["r2"]; s.Reachable || s.SilentSince.IsZero() {
		t.Errorf("after the region has stopped: %+v", s)
	}
}
