package cluster

import (
	"context"
	"net"
	"testing"

	"google.golang.org/grpc"

	"quorate/sidecar/cluster/sidecarpb"
	"quorate/sidecar/host/config"
)

// earlier answers about one shard at a time, as versions without States do.
type earlier struct {
	sidecarpb.UnimplementedShardsServer
	calls int
}

func (e *earlier) State(_ context.Context, r *sidecarpb.ShardStateRequest) (*sidecarpb.RegionReply, error) {
	e.calls++
	return &sidecarpb.RegionReply{State: "following", Leader: r.Shard + "'s"}, nil
}

type current struct{ earlier }

func (c *current) States(context.Context, *sidecarpb.ShardStatesRequest) (*sidecarpb.ShardStatesReply, error) {
	c.calls++
	return &sidecarpb.ShardStatesReply{Shards: map[string]*sidecarpb.RegionReply{"eu": {State: "following", Leader: "eu's"}, "us": {State: "following", Leader: "us's"}}}, nil
}

// A region is asked about all shards at once, and one of an earlier version about each.
func TestAskAll(t *testing.T) {
	old, now := &earlier{}, &current{}
	cfg := &config.Config{Region: "r1", Regions: []config.Region{{Name: "r1"}}}
	for name, service := range map[string]sidecarpb.ShardsServer{"old": old, "now": now} {
		l := listenLocally(t)
		server := grpc.NewServer()
		sidecarpb.RegisterShardsServer(server, service)
		go func(l net.Listener) { _ = server.Serve(l) }(l)
		defer server.Stop()
		cfg.Regions = append(cfg.Regions, config.Region{Name: name, Peer: l.Addr().String()})
	}
	clients := NewClients(cfg, plain(t, cfg))
	defer clients.Close()
	all := NewRegions(cfg, clients)
	eu, us, fresh := all.In("eu"), all.In("us"), all.In("fresh")
	AskAll(t.Context(), 1, []*Regions{eu, us, fresh})
	for _, region := range []string{"old", "now"} {
		if eu.Heard(region).Leader != "eu's" || us.Heard(region).Leader != "us's" {
			t.Errorf("region %s: %+v and %+v", region, eu.Heard(region), us.Heard(region))
		}
	}
	if old.calls != 3 || now.calls != 1 {
		t.Errorf("%d calls to the old region and %d to the current one, want 3 and 1", old.calls, now.calls)
	}
	if s := fresh.now["now"]; s.Reachable || s.Health == "" {
		t.Errorf("a region that does not know a shard yet: %+v", s)
	}
}
