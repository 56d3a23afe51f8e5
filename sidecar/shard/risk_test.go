package shard

import (
	"testing"

	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/health"
)

func TestARegionAtRiskCampaignsLast(t *testing.T) {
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
			if last := s.transfers.preference().Last; last != on {
				t.Errorf("with risk %v, shard %s campaigns last: %v", on, s.name, last)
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
		if p := main.transfers.preference(); p.Region != tc.preferred || p.Last != tc.last {
			t.Errorf("while %v differ, the preference is %+v", tc.differing, p)
		}
	}
}
