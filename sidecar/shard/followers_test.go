package shard

import (
	"strings"
	"testing"
	"time"

	"quorate/paxosgroup"
	"quorate/sidecar/shard/seeding"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/health"
)

// TestPacerLagOfSlowBatches: followers that are at work count as behind, however long one
// batch takes them.
func TestPacerLagOfSlowBatches(t *testing.T) {
	st := paxosgroup.Status{Membership: paxosgroup.Membership{Members: []paxosgroup.Member{{ID: 1, Kind: paxosgroup.Voter}, {ID: 2, Kind: paxosgroup.Voter}, {ID: 3, Kind: paxosgroup.Voter}}}}
	st.Peers = []paxosgroup.PeerStatus{{ID: 2}, {ID: 3}}
	others := followers{{ReplicaID: 2, Reachable: true, State: admin.StateFollowing}, {ReplicaID: 3, Reachable: true, State: admin.StateStopped}}
	var p pacer
	for now := range 100 {
		st.Peers[0].Applied, st.Peers[1].Applied = paxosgroup.Slot(100+now/20*16), 100
		got := p.lag(st, others, time.Unix(int64(now), 0), func(applied paxosgroup.Slot) time.Duration {
			return time.Duration(160+paxosgroup.Slot(now)-applied) * time.Second
		})
		if got < time.Minute {
			t.Fatalf("after %d s the lag that counts is %v", now, got)
		}
	}
}

func TestAlarmsAboutFollowers(t *testing.T) {
	well := admin.RegionStatus{Name: "well", Reachable: true, State: admin.StateFollowing}
	slow := admin.RegionStatus{Name: "slow", Reachable: true, State: admin.StateFollowing, Lag: time.Minute}
	loading := admin.RegionStatus{Name: "loading", Reachable: true, State: admin.StateSeeding, Lag: time.Minute}
	failing := admin.RegionStatus{Name: "failing", Reachable: true, State: admin.StateStopped, Lag: time.Minute, Problems: health.Kinds{health.ReplayStopped, health.Unseedable}}
	away := admin.RegionStatus{Name: "away", State: admin.StateFollowing}
	for _, tc := range []struct {
		name             string
		others           followers
		stranded, behind bool
	}{
		{"one region", nil, false, false},
		{"one follower keeps up", followers{well, failing}, false, false},
		{"both are slow", followers{slow, slow}, false, true},
		{"the first copy is being loaded", followers{loading, loading}, false, true},
		{"one copy has failed", followers{failing, loading}, true, true},
		{"the other follower is away", followers{failing, away}, true, true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			if text, _ := tc.others.stranded(); strings.Contains(text, seeding.WayOut) != tc.stranded {
				t.Errorf("alarm: %q", text)
			}
			if text := tc.others.behind(10 * time.Second); (text != "") != tc.behind {
				t.Errorf("note: %q", text)
			}
		})
	}
}

// No change of the leader's schema lets an older server load a copy.
func TestAlarmAboutOlderFollowers(t *testing.T) {
	older := admin.RegionStatus{Name: "older", Reachable: true, State: admin.StateStopped,
		Problems: health.Kinds{health.Unseedable, health.ServerTooOld}}
	if text, _ := (followers{older}).stranded(); !strings.Contains(text, "major version") || strings.Contains(text, seeding.WayOut) {
		t.Errorf("alarm: %q", text)
	}
}

func TestSlowFailover(t *testing.T) {
	region := func(name, kind, state string, lag time.Duration) admin.RegionStatus {
		return admin.RegionStatus{Name: name, Kind: kind, Reachable: true, Healthy: true, State: state, Lag: lag}
	}
	slow, near := region("slow", "voter", admin.StateFollowing, time.Minute), region("near", "voter", admin.StateFollowing, admin.TakeOverLagMax)
	learner, stopped := region("learner", "learner", admin.StateFollowing, 0), region("stopped", "voter", admin.StateStopped, 0)
	for _, tc := range []struct {
		name   string
		others followers
		told   bool
	}{
		{"one region", nil, false},
		{"one follower is near", followers{slow, near}, false},
		{"only regions that cannot lead are near", followers{learner, slow, stopped}, true},
		{"none could take over, which another note says", followers{learner, stopped}, false},
	} {
		if text := tc.others.slowFailover(); (text != "") != tc.told || tc.told && !strings.HasSuffix(text, "(slow 1m0s)") {
			t.Errorf("%s: %q", tc.name, text)
		}
	}
}
