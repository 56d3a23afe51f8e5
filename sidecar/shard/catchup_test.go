package shard

import (
	"testing"
	"testing/synctest"
	"time"

	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/sidecar/status/admin"
)

// The regions apply the same large transaction, each in its time. The one that leads goes on
// until another one could take writes.
func TestLeaderKeepsLeadingWhileItCatchesUp(t *testing.T) {
	region := func(name string, applied paxosgroup.Slot) admin.RegionStatus {
		return admin.RegionStatus{Name: name, Reachable: true, Healthy: true, Kind: "voter", State: admin.StateFollowing, Applied: applied}
	}
	learner, seeding, silent := region("r4", 70), region("r5", 70), region("r6", 70)
	learner.Kind, seeding.State, silent.Reachable, silent.Health = "learner", admin.StateSeeding, false, "does not answer"
	behind := catchUp{applied: 65, chosen: 70}
	stopped, conflict, waits, done := behind, behind, catchUp{applied: 70, chosen: 70, waits: true}, catchUp{applied: 70, chosen: 70}
	stopped.stopped, conflict.conflict = true, true
	for name, tc := range map[string]struct {
		at     catchUp
		others []admin.RegionStatus
		after  time.Duration // the region gives up; 0: not within an hour
		to     string
	}{
		"all apply the same":              {behind, []admin.RegionStatus{region("r2", 65), region("r3", 69)}, 0, ""},
		"another one is through":          {behind, []admin.RegionStatus{region("r2", 65), region("r3", 70)}, aheadFor, "r3"},
		"two are, and one is preferred":   {behind, []admin.RegionStatus{region("r3", 70), region("r2", 71)}, aheadFor, "r2"},
		"those that are could not lead":   {behind, []admin.RegionStatus{learner, seeding, silent}, 0, ""},
		"its replay has stopped":          {stopped, []admin.RegionStatus{region("r3", 69)}, promoteWithin, ""},
		"its database refuses an entry":   {conflict, []admin.RegionStatus{region("r3", 69)}, catchUpLook, ""},
		"it waits for another shard":      {waits, []admin.RegionStatus{region("r3", 70)}, 0, ""},
		"inherited entries cross a link":  {catchUp{applied: 70, chosen: 70, inherits: true, sends: true}, nil, 0, ""},
		"they have stopped arriving":      {catchUp{applied: 70, chosen: 70, inherits: true}, nil, promoteWithin, ""},
		"only other entries cross it":     {catchUp{applied: 70, chosen: 70, sends: true}, nil, promoteWithin, ""},
		"nothing is left, and it is slow": {done, []admin.RegionStatus{region("r3", 70)}, promoteWithin, ""},
	} {
		t.Run(name, func(t *testing.T) {
			begun := time.Now()
			c := contest{begun: begun, busy: begun, preferred: "r2"}
			for after := catchUpLook; after < time.Hour; after += catchUpLook {
				up := c.lost(begun.Add(after), tc.at, func() []admin.RegionStatus { return tc.others })
				if up == nil {
					continue
				}
				if tc.after == 0 || after < tc.after || after > tc.after+catchUpLook || up.to.Name != tc.to {
					t.Errorf("gives up after %v for region %q: %s; want %v and %q", after, up.to.Name, up.why, tc.after, tc.to)
				}
				return
			}
			if tc.after != 0 {
				t.Errorf("leads for an hour, want to give up after %v", tc.after)
			}
		})
	}
}

// A region that lagged for a moment has not been through all the time.
func TestAheadWithoutABreak(t *testing.T) {
	begun := time.Now()
	c := contest{begun: begun, busy: begun}
	for i, applied := range []paxosgroup.Slot{70, 70, 69, 70, 70} {
		others := []admin.RegionStatus{{Name: "r3", Reachable: true, Healthy: true, Kind: "voter", State: admin.StateFollowing, Applied: applied}}
		if up := c.lost(begun.Add(time.Duration(i)*catchUpLook), catchUp{applied: 65, chosen: 70}, func() []admin.RegionStatus { return others }); up != nil {
			t.Errorf("gives up at the %d. look: %s", i+1, up.why)
		}
	}
}

// Regions that are alike are through at nearly the same time, and a hand-over would only delay
// the first write.
func TestNearlyThroughIsNotLate(t *testing.T) {
	begun := time.Now()
	c := contest{begun: begun, busy: begun}
	for after := catchUpLook; after < 2*time.Minute; after += catchUpLook {
		applied := paxosgroup.Slot(65)
		if after >= time.Minute {
			applied = 70
		}
		others := []admin.RegionStatus{{Name: "r3", Reachable: true, Healthy: true, Kind: "voter", State: admin.StateFollowing, Applied: applied}}
		if up := c.lost(begun.Add(after), catchUp{applied: 65, chosen: 70}, func() []admin.RegionStatus { return others }); up != nil {
			if after < 66*time.Second || after > 68*time.Second {
				t.Errorf("gives up %v after the election, want a tenth of that after the other region was through", after)
			}
			return
		}
	}
	t.Error("leads on, although another region could take writes")
}

func TestStatusTellsWhatAPromotionWaitsFor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		main, _ := withShard()
		main.role.state = admin.StatePromoting
		is := func(chosen paxosgroup.Slot, want string) {
			t.Helper()
			if got := main.awaited(chosen); got != want {
				t.Errorf("got %q, want %q", got, want)
			}
		}
		is(1, "this region was elected and takes writes when its database has applied the log: 0 of 1 slot")
		main.role.applied = 65
		is(65, "")
		is(70, "this region was elected and takes writes when its database has applied the log: 65 of 70 slots")
		take := main.countFragments(66, entry.Payload{Fragment: 4, Header: entry.Header{BodyBytes: 4 << 20}}, func([]byte) error { return nil })
		for range 2 {
			if err := take(nil); err != nil {
				t.Fatal(err)
			}
		}
		main.role.portion.begun = time.Now().Add(-10 * time.Second)
		is(70, "this region was elected and takes writes when its database has applied the log: 65 of 70 slots; next is a transaction of 4.0 MiB, of which 25 % are applied, about 30s left")
		main.role.applied = 66
		is(70, "this region was elected and takes writes when its database has applied the log: 66 of 70 slots")
		main.role.state = admin.StateFollowing
		is(70, "")
	})
}
