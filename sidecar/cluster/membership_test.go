package cluster

import (
	"reflect"
	"testing"

	"quorate/paxosgroup"
	"quorate/sidecar/host/config"
)

// TestReplacedInMainOnly: while main's group replaces a region's lost replica, that of another
// shard counts the new one first. Main's group would otherwise forget the lost disk while the
// other still counts on it.
func TestReplacedInMainOnly(t *testing.T) {
	member := func(id paxosgroup.ReplicaID, region string, kind paxosgroup.MemberKind) paxosgroup.Member {
		return paxosgroup.Member{ID: id, Region: region, Kind: kind}
	}
	of := func(next paxosgroup.ReplicaID, members ...paxosgroup.Member) paxosgroup.Membership {
		return paxosgroup.Membership{NextID: next, Members: members}
	}
	r1, r2, r3 := member(1, "r1", paxosgroup.Voter), member(2, "r2", paxosgroup.Voter), member(3, "r3", paxosgroup.Voter)
	before, lost := of(4, r1, r2, r3), of(5, r1, r2, r3, member(4, "r3", paxosgroup.Learner))
	replaced := of(5, r1, r2, member(4, "r3", paxosgroup.Voter))
	again := of(6, r1, r2, r3, member(5, "r3", paxosgroup.Learner)) // replica 4 was lost too
	witness := member(3, "r3", paxosgroup.Witness)
	for _, tc := range []struct {
		name      string
		main, own paxosgroup.Membership
		caughtUp  bool
		want      paxosgroup.Membership
	}{
		{"nothing is replaced", before, before, true, before},
		{"a region is added", of(5, r1, r2, r3, member(4, "r4", paxosgroup.Learner)), before, true, of(5, r1, r2, r3, member(4, "r4", paxosgroup.Learner))},
		{"a region is removed", of(4, r1, r2), before, true, of(4, r1, r2)},
		{"a new replica", lost, before, false, lost},
		{"it has caught up here", lost, lost, true, replaced},
		{"it counts here, and not in main", lost, replaced, false, replaced},
		{"it counts in main", replaced, replaced, true, replaced},
		{"main has gone first, as an older version does", replaced, lost, false, replaced},
		{"its disk is lost before it counts in main", again, replaced, false, of(6, r1, r2, member(4, "r3", paxosgroup.Voter), member(5, "r3", paxosgroup.Learner))},
		{"its successor has caught up", again, replaced, true, of(6, r1, r2, member(5, "r3", paxosgroup.Voter))},
		{"a witness", of(5, r1, r2, witness, member(4, "r3", paxosgroup.Learner)), of(4, r1, r2, witness), true, of(5, r1, r2, member(4, "r3", paxosgroup.Witness))},
	} {
		t.Run(tc.name, func(t *testing.T) {
			got := Beside(tc.main, tc.own, func(paxosgroup.ReplicaID) bool { return tc.caughtUp })
			if !reflect.DeepEqual(got, tc.want) {
				t.Errorf("%+v, want %+v", got, tc.want)
			}
		})
	}
}

// TestJoining: a new region that is still a learner gets its vote by itself, so that nobody has
// to apply that change.
func TestJoining(t *testing.T) {
	cfg := &config.Config{Regions: []config.Region{{Name: "r1"}, {Name: "r2", Kind: config.KindLearner}, {Name: "r3"}}}
	now := paxosgroup.Membership{Members: []paxosgroup.Member{
		{ID: 1, Region: "r1", Kind: paxosgroup.Voter}, {ID: 2, Region: "r2", Kind: paxosgroup.Learner}, {ID: 3, Region: "r3", Kind: paxosgroup.Voter}, {ID: 4, Region: "gone", Kind: paxosgroup.Learner},
	}}
	if got := Joining(cfg, now); got != "" {
		t.Errorf("%s joins, although all are what the file says", got)
	}
	now.Members[2].Kind = paxosgroup.Learner
	if got := Joining(cfg, now); got != "r3" {
		t.Errorf("%q joins, want r3", got)
	}
}
