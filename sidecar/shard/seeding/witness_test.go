package seeding

import (
	"context"
	"log/slog"
	"net"
	"strings"
	"testing"

	"google.golang.org/grpc"

	"quorate/paxosgroup"
	"quorate/sidecar/cluster"
	"quorate/sidecar/cluster/sidecarpb"
	"quorate/sidecar/host/config"
	"quorate/sidecar/status/admin"
)

// truncated answers as a voter does whose log begins at base.
type truncated struct {
	sidecarpb.UnimplementedClusterServer
	base paxosgroup.Base
}

func (r truncated) Region(context.Context, *sidecarpb.RegionRequest) (*sidecarpb.RegionReply, error) {
	return &sidecarpb.RegionReply{Kind: config.KindVoter, Durable: uint64(r.base.Slot)}, nil
}

func (r truncated) Base(context.Context, *sidecarpb.BaseRequest) (*sidecarpb.BaseReply, error) {
	return &sidecarpb.BaseReply{Base: paxosgroup.EncodeBase(r.base)}, nil
}

// One database of two is known to have what the logs no longer hold. That is enough for a gateway. It is
// not enough for a region with a vote, whatever its file says.
func TestOnlyAGatewaySkipsWhatFewDatabasesHave(t *testing.T) {
	with := func(own ...paxosgroup.MemberKind) paxosgroup.Membership {
		m := paxosgroup.Membership{NextID: 9, Members: []paxosgroup.Member{{ID: 1, Region: "r1", Kind: paxosgroup.Voter}, {ID: 2, Region: "r2", Kind: paxosgroup.Voter}}}
		for i, kind := range own {
			m.Members = append(m.Members, paxosgroup.Member{ID: paxosgroup.ReplicaID(3 + i), Region: "own", Kind: kind})
		}
		return m
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := grpc.NewServer()
	sidecarpb.RegisterClusterServer(server, truncated{base: paxosgroup.Base{Slot: 50, Membership: with()}})
	go func() { _ = server.Serve(l) }() // until Stop
	defer server.Stop()
	for _, tc := range []struct {
		name, file string
		members    paxosgroup.Membership
		skips      bool
	}{
		{"a gateway", config.KindGateway, with(paxosgroup.Learner), true},
		{"a witness", config.KindWitness, with(paxosgroup.Witness), false},
		{"a witness that joins", config.KindWitness, with(paxosgroup.Learner), false},
		{"a witness whose file calls it a gateway", config.KindGateway, with(paxosgroup.Witness), false},
		{"its successor", config.KindGateway, with(paxosgroup.Witness, paxosgroup.Learner), false},
	} {
		cfg := &config.Config{Region: "own", Regions: []config.Region{{Name: "r1", Peer: l.Addr().String()}, {Name: "own", Kind: tc.file}}}
		access, err := cluster.NewAccess(cfg, slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}
		peers := cluster.NewClients(cfg, access)
		base, err := WitnessBase(t.Context(), cfg, tc.members, peers, 1, admin.MainShard, 0)
		peers.Close()
		if tc.skips && (err != nil || base.Slot != 50) || !tc.skips && (err == nil || !strings.Contains(err.Error(), "too few")) {
			t.Errorf("%s begins after slot %d: %v", tc.name, base.Slot, err)
		}
	}
}
