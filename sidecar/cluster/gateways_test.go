package cluster

import (
	"slices"
	"strings"
	"testing"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/sidecar/admin"
	"quorate/sidecar/config"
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

func TestGatewayNeedsItsLogLevel(t *testing.T) {
	cfg, m := withGateway(t)
	config.NewDirectory(cfg).Set(recordIn(t, m))
	level := catalog.LevelGateways - 1
	records := NewRecords(&Reconfigurer{cfg: cfg}, nil, Region{LogLevel: func() int { return level }})
	record := recordIn(t, m)
	invite(record, m, "r4", config.KindVoter)
	if err := records.checkGateways(record); err != nil {
		t.Errorf("without a new gateway: %v", err)
	}
	invite(record, m, "g2", config.KindGateway)
	if err := records.checkGateways(record); err == nil || !strings.Contains(err.Error(), "region g2 cannot be a gateway yet: the log level is 8, and gateways need 9") {
		t.Errorf("below the level: %v", err)
	}
	if level++; records.checkGateways(record) != nil {
		t.Errorf("at the level: %v", records.checkGateways(record))
	}
}
