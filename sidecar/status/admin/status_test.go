package admin

import (
	"slices"
	"testing"

	"quorate/paxosgroup"
)

// TestCompare: the leader is the region with the highest ballot among those that claim to
// lead, and lag counts from the highest slot chosen anywhere.
func TestCompare(t *testing.T) {
	region := func(name, role string, counter uint64, chosen, applied int) RegionStatus {
		r := RegionStatus{Name: name, Reachable: true, ReplicaID: 1, Role: role, LagSlots: 99}
		r.Ballot.Counter = counter
		r.Chosen, r.Applied = paxosgroup.Slot(chosen), paxosgroup.Slot(applied)
		return r
	}
	gone := region("r4", RoleLeader, 9, 5, 5)
	gone.Reachable = false
	witness := region("r5", RoleWitness, 7, 10, 0)
	witness.LagSlots = 0
	s := ClusterStatus{Leader: "r9", Regions: []RegionStatus{
		region("r1", RoleLeader, 6, 8, 8), region("r2", RoleFollower, 7, 10, 4), region("r3", RoleLeader, 7, 10, 10), gone, witness}}
	s.Compare()
	var lags []uint64
	for _, r := range s.Regions {
		lags = append(lags, r.LagSlots)
	}
	if want := []uint64{2, 6, 0, 5, 0}; s.Leader != "r3" || !slices.Equal(lags, want) {
		t.Errorf("got leader %s, lags %v; want r3, %v", s.Leader, lags, want)
	}
	none := ClusterStatus{Leader: "r9", Regions: []RegionStatus{region("r1", RoleFollower, 6, 8, 8)}}
	if none.Compare(); none.Leader != "r9" {
		t.Errorf("no region claims to lead: got leader %q, want the one known before", none.Leader)
	}
}

// TestCompareSilent: what a region that does not answer is, the membership says.
func TestCompareSilent(t *testing.T) {
	s := ClusterStatus{
		Members: []Member{{1, "r1", "voter"}, {2, "r2", "witness"}, {3, "r3", "voter"}, {5, "r3", "learner"}, {4, "r4", "voter"}},
		Regions: []RegionStatus{{Name: "r1", Reachable: true, ReplicaID: 1, Kind: "learner"}, {Name: "r2"}, {Name: "r3"}, {Name: "r4", ReplicaID: 4, Kind: "learner"}, {Name: "r9"}},
	}
	s.Compare()
	want := []Member{{1, "r1", "learner"}, {2, "r2", "witness"}, {3, "r3", "voter"}, {4, "r4", "voter"}, {0, "r9", ""}}
	for i, r := range s.Regions {
		if got := (Member{r.ReplicaID, r.Name, r.Kind}); got != want[i] {
			t.Errorf("got %v, want %v", got, want[i])
		}
	}
}
