package shard

import "testing"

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
			if last := s.preference().Last; last != on {
				t.Errorf("with risk %v, shard %s campaigns last: %v", on, s.name, last)
			}
		}
	}
}
