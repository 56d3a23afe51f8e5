package region

import (
	"log/slog"
	"net"
	"strings"
	"testing"

	"google.golang.org/grpc"

	"quorate/paxosgroup"
	"quorate/sidecar/cluster"
	"quorate/sidecar/host/config"
	"quorate/sidecar/shard"
)

// A gateway that is down keeps the level from rising, and HEALTH names it.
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
	behind := r.newConnection(t.Context(), nil, nil).membersBehind(t.Context())
	if got := awaitedGateways(cfg, behind); !strings.HasSuffix(got, "until these gateways are upgraded and answer, or are removed: app1") {
		t.Errorf("HEALTH says %q", got)
	}
	if got := awaitedGateways(cfg, nil); got != "" {
		t.Errorf("after the upgrade HEALTH says %q", got)
	}
}
