package shard

import (
	"testing"

	"quorate/paxosgroup"
	"quorate/sidecar/cluster/succession"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/health"
	"quorate/sidecar/status/liveness"
)

func TestARegionAtRiskCampaignsLate(t *testing.T) {
	main, eu := withShard()
	for _, on := range []bool{true, false} {
		changed := main.set.risk.changed()
		main.set.SetAtRisk(on)
		select {
		case <-changed:
		default:
			t.Errorf("the groups are not told that the risk is %v", on)
		}
		for _, s := range []*Shard{main, eu} {
			if late := s.transfers.preference().Turn == paxosgroup.TurnLate; late != on {
				t.Errorf("with risk %v, shard %s campaigns late: %v", on, s.name, late)
			}
		}
	}
}

func TestLeadershipIsNotHandedBackToARegionAtRisk(t *testing.T) {
	main, _ := withShard()
	atRisk := admin.RegionStatus{Problems: health.Kinds{health.ServerAtRisk}}
	if main.transfers.leadsBetterThan(admin.RegionStatus{}) || !main.transfers.leadsBetterThan(atRisk) {
		t.Error("the risk of the preferred region does not decide")
	}
	if main.set.SetAtRisk(true); main.transfers.leadsBetterThan(atRisk) {
		t.Error("a region that is at risk itself keeps the leadership")
	}
}

// While a region is stalled, its answers do not show that it gave way. So it is chosen, and must be judged again when it is ready.
func TestASuccessorIsJudgedByItsNewestAnswer(t *testing.T) {
	main, _ := withShard()
	recovering := admin.RegionStatus{Name: "other", Reachable: true, Healthy: true, State: admin.StateFollowing, Liveness: liveness.Recovering}
	const rests = "other gave way for a stall not long ago"
	for cause, want := range map[succession.Cause]string{succession.StandIn: rests, succession.HandBack: rests, succession.Drain: "", succession.Request: ""} {
		if got := main.set.objection(cause, recovering); got != want {
			t.Errorf("cause %d: %q, want %q", cause, got, want)
		}
	}
}

func TestARegionThatDiffersIsNotPreferred(t *testing.T) {
	main, _ := withShard()
	self := main.cfg.Region
	main.cfg.PreferredLeader = "other"
	for _, tc := range []struct {
		differing []string
		preferred string
		last      bool
	}{{[]string{"other"}, "", false}, {[]string{self}, "other", true}, {nil, "other", false}} {
		changed := main.set.risk.changed()
		main.set.SetDiffering(tc.differing)
		select {
		case <-changed:
		default:
			t.Errorf("the groups are not told that %v differ", tc.differing)
		}
		if p := main.transfers.preference(); p.Region != tc.preferred || (p.Turn == paxosgroup.TurnLast) != tc.last {
			t.Errorf("while %v differ, the preference is %+v", tc.differing, p)
		}
	}
}
