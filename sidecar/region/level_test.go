package region

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"strings"
	"testing"

	"google.golang.org/grpc"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/sidecar/cluster"
	"quorate/sidecar/cluster/sidecarpb"
	"quorate/sidecar/host/config"
	"quorate/sidecar/shard"
)

// versionOf answers as a region does that can read the log up to a level.
type versionOf struct {
	sidecarpb.UnimplementedClusterServer
	level uint32
}

func (v versionOf) Region(context.Context, *sidecarpb.RegionRequest) (*sidecarpb.RegionReply, error) {
	return &sidecarpb.RegionReply{Region: "r2", LogLevelMax: v.level}, nil
}

// TestFifthShardNeedsNewRegions: a region that keeps the positions of shards in replication
// origins has room for four beside main. While there is one, a fifth is refused.
func TestFifthShardNeedsNewRegions(t *testing.T) {
	for _, tc := range []struct {
		level   uint32
		shards  int // beside main
		refused bool
	}{{catalog.LevelShards, 3, false}, {catalog.LevelShards, 4, true}, {catalog.LevelPositions, 4, false}, {catalog.Level, 0, true}} {
		t.Run(fmt.Sprintf("level %d, %d shards", tc.level, tc.shards), func(t *testing.T) {
			l, err := net.Listen("tcp", "127.0.0.1:0")
			if err != nil {
				t.Fatal(err)
			}
			server := grpc.NewServer()
			sidecarpb.RegisterClusterServer(server, versionOf{level: tc.level})
			go func() { _ = server.Serve(l) }() // until Stop
			defer server.Stop()
			cfg := &config.Config{Region: "r1", Regions: []config.Region{{Name: "r1", Kind: config.KindVoter}, {Name: "r2", Kind: config.KindVoter, Peer: l.Addr().String()}}}
			access, err := cluster.NewAccess(cfg, slog.New(slog.DiscardHandler))
			if err != nil {
				t.Fatal(err)
			}
			clients := cluster.NewClients(cfg, access)
			defer clients.Close()
			r := New(Config{Shards: shard.Config{Region: cfg, Others: cluster.NewRegions(cfg, clients), Name: "main", Group: 1, Logger: slog.New(slog.DiscardHandler)}})
			r.main.Join(groupOf(t, paxosgroup.Membership{Members: []paxosgroup.Member{{ID: 1, Region: "r1", Kind: paxosgroup.Voter}, {ID: 2, Region: "r2", Kind: paxosgroup.Voter}}, NextID: 3}))
			err = r.newConnection(t.Context(), nil, nil).RequireLevel(t.Context(), catalog.LevelFor(tc.shards+2))
			if (err != nil) != tc.refused || tc.refused && !strings.Contains(err.Error(), "regions r2 do not answer, or run a version that knows no shards or not so many") {
				t.Errorf("refused: %v, want %v", err, tc.refused)
			}
		})
	}
}

// A gateway that is down keeps the level from rising, and HEALTH names it. It is no obstacle to a new shard.
func TestGatewayThatIsDownHoldsOnlyTheLevel(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := grpc.NewServer() // it answers no question
	go func() { _ = server.Serve(l) }()
	defer server.Stop()
	cfg := &config.Config{Region: "r1", Regions: []config.Region{{Name: "r1", Kind: config.KindVoter}, {Name: "app1", Kind: config.KindGateway, Peer: l.Addr().String()}}}
	access, err := cluster.NewAccess(cfg, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	clients := cluster.NewClients(cfg, access)
	defer clients.Close()
	r := New(Config{Shards: shard.Config{Region: cfg, Others: cluster.NewRegions(cfg, clients), Name: "main", Group: 1, Logger: slog.New(slog.DiscardHandler)}})
	r.main.Join(groupOf(t, paxosgroup.Membership{Members: []paxosgroup.Member{{ID: 1, Region: "r1", Kind: paxosgroup.Voter}, {ID: 2, Region: "app1", Kind: paxosgroup.Learner}}, NextID: 3}))
	r.logLevel = catalog.LevelMax - 1
	c := r.newConnection(t.Context(), nil, nil)
	if err := c.RequireLevel(t.Context(), catalog.LevelPositions); err != nil {
		t.Errorf("a new shard: %v", err)
	}
	readers := c.readers(t.Context())
	if got := readers.all(); got != r.logLevel {
		t.Errorf("the level can become %d", got)
	}
	if got := readers.awaited(r.logLevel); !strings.HasSuffix(got, "until these gateways are upgraded and answer, or are removed: app1") {
		t.Errorf("HEALTH says %q", got)
	}
	if readers[0].level++; readers.awaited(r.logLevel) != "" {
		t.Errorf("after the upgrade HEALTH says %q", readers.awaited(r.logLevel))
	}
}
