package shard

import (
	"testing"

	"quorate/sidecar/host/config"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/health"
)

// Clients lose their transactions only for redundancy that the cluster has had, and has lost.
func TestWhenASpareIsNeeded(t *testing.T) {
	region := func(kind, state string) admin.RegionStatus {
		return admin.RegionStatus{Reachable: true, Healthy: true, Kind: kind, Role: admin.RoleFollower, State: state, Incarnation: 1}
	}
	repairing, seeding := region(config.KindVoter, admin.StateRepairing), region(config.KindVoter, admin.StateSeeding)
	first, restarted, silent := seeding, seeding, repairing
	first.Incarnation = 0
	restarted.Incarnation, restarted.Problems = 0, health.Kinds{health.Divergent}
	silent.Reachable = false
	for name, tc := range map[string]struct {
		others followers
		want   bool
	}{
		"no other region":                      {nil, false},
		"a repair":                             {followers{repairing}, true},
		"a seeding":                            {followers{seeding}, true},
		"a seeding after a restart":            {followers{restarted}, true},
		"a region's first copy":                {followers{first}, false},
		"a region that no longer answers":      {followers{silent}, false},
		"a learner":                            {followers{region(config.KindLearner, admin.StateSeeding)}, false},
		"beside a voter that could lead":       {followers{repairing, region(config.KindVoter, admin.StateFollowing)}, false},
		"beside a learner":                     {followers{repairing, region(config.KindLearner, admin.StateFollowing)}, true},
		"beside a voter that may be divergent": {followers{repairing, region(config.KindVoter, admin.StateDemoting)}, true},
	} {
		if got := tc.others.needSpare(); got != tc.want {
			t.Errorf("%s: a spare is needed: %v, want %v", name, got, tc.want)
		}
	}
}
