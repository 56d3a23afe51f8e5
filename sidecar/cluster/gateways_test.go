package cluster

import (
	"context"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"

	"quorate/paxosgroup"
	"quorate/sidecar/cluster/sidecarpb"
	"quorate/sidecar/host/config"
	"quorate/sidecar/status/admin"
)

// withGateway is recorded for three voters, and a gateway g that has joined.
func withGateway(t *testing.T) (*config.Config, paxosgroup.Membership) {
	cfg, _ := recorded(t, 3)
	cfg.Regions = append(cfg.Regions, config.Region{Name: "g", Kind: config.KindGateway, Peer: "g:1"})
	m := firstMembership(cfg)
	m.Record = config.NewRecord(cfg.Regions, cfg.Shared()).Encode()
	return cfg, m
}

func TestGatewayCountsInNoQuorum(t *testing.T) {
	cfg, m := withGateway(t)
	if m.Voters() != 3 || DatabasesOf(m) != 3 || Durability(m) != 1 {
		t.Errorf("%d voters, %d databases, and a durability of %d", m.Voters(), DatabasesOf(m), Durability(m))
	}
	if _, admitted := Admitted(cfg, m, 4); admitted || Joining(cfg, m) != "" {
		t.Error("the gateway is to get a vote")
	}
	if err := checkQuorums("main", m, func(x paxosgroup.Member) bool { return x.ID <= 2 }, func(string) bool { return false }); err != nil {
		t.Errorf("two voters of three answer: %v", err)
	}
	status := NewRegions(cfg, nil).Latest(admin.RegionStatus{Name: "r1", Reachable: true, ReplicaID: 1, Chosen: 9}, m)
	if g := status.Regions[3]; g.Kind != config.KindGateway || g.HasDatabase() || g.LagSlots != 0 {
		t.Errorf("a gateway that never answered is %+v", g)
	}
}

func TestGatewayKeepsItsKind(t *testing.T) {
	for _, tc := range []struct{ region, kind, want string }{
		{"g", config.KindVoter, "region g is a gateway and has no database"},
		{"g", config.KindLearner, "region g is a gateway and has no database"},
		{"g", config.KindWitness, "region g is a gateway and has no database"},
		{"r2", config.KindGateway, "region r2 is a voter and cannot become a gateway"},
	} {
		cfg, m := withGateway(t)
		record := recordIn(t, m)
		record.Region(tc.region).Kind = tc.kind
		if _, err := planChange(cfg, m, record); err == nil || !strings.Contains(err.Error(), tc.want) {
			t.Errorf("%s as a %s: got %v, want %q", tc.region, tc.kind, err, tc.want)
		}
	}
}

// The files of a new cluster must agree on what is a gateway, although the group sees a learner.
func TestFilesTellGatewaysFromLearners(t *testing.T) {
	cfg, _ := withGateway(t)
	if got := regionKinds(cfg); !slices.Equal(got, []string{"voter", "voter", "voter", "gateway"}) {
		t.Errorf("the kinds are %v", got)
	}
}

// ofKind answers as a region of that kind does.
type ofKind struct {
	sidecarpb.UnimplementedClusterServer
	kind string
}

func (k ofKind) Region(context.Context, *sidecarpb.RegionRequest) (*sidecarpb.RegionReply, error) {
	return &sidecarpb.RegionReply{Region: "r2", Kind: k.kind}, nil
}

// The leader's file calls r2 a voter. Only r2 can say that its own file calls it a gateway.
func TestOnlyARegionThatAnswersGetsAVote(t *testing.T) {
	for _, kind := range []string{config.KindLearner, config.KindGateway} {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		cfg := &config.Config{Region: "r1", Regions: []config.Region{{Name: "r1"}, {Name: "r2", Peer: l.Addr().String()}}}
		clients := NewClients(cfg, plain(t, cfg))
		defer clients.Close()
		c := &Reconfigurer{cfg: cfg, main: ShardGroup{Peers: NewRegions(cfg, clients)}}
		if c.mayVote(t.Context(), "r2") {
			t.Errorf("a %s that has never answered may vote", kind)
		}
		server := grpc.NewServer()
		sidecarpb.RegisterClusterServer(server, ofKind{kind: kind})
		go func() { _ = server.Serve(l) }() // until Stop
		defer server.Stop()
		for end := time.Now().Add(time.Minute); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
			may := c.mayVote(t.Context(), "r2")
			if !c.main.Peers.Heard("r2").Reachable {
				continue
			}
			if may != (kind == config.KindLearner) {
				t.Errorf("a %s that answers may vote: %v", kind, may)
			}
			break
		}
		if !c.main.Peers.Heard("r2").Reachable {
			t.Errorf("the %s did not answer", kind)
		}
	}
}

// quorate uninstall refuses a member without a database.
func TestRemovedMemberIsToldWhatToDo(t *testing.T) {
	for kind, want := range map[string]string{config.KindVoter: "run quorate uninstall", config.KindWitness: "delete its data_dir", config.KindGateway: "delete its data_dir"} {
		r := NewRegions(&config.Config{Region: "own", Regions: []config.Region{{Name: "r1"}, {Name: "own", Kind: kind}}}, nil)
		reply := ReplyOf(admin.RegionStatus{Name: "r1", Role: admin.RoleLeader, LeaseLeft: time.Second}, 0)
		reply.Members = []string{"r1"}
		r.note("r1", 1, reply, nil)
		if got := r.Leaderless(); !strings.HasSuffix(got, want) {
			t.Errorf("a %s is told %q", kind, got)
		}
	}
}
