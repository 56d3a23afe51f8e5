package shard

import (
	"math"
	"strings"
	"testing"
	"time"

	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/sidecar/host/config"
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

func TestAppliedElsewhere(t *testing.T) {
	members := paxosgroup.Membership{Members: []paxosgroup.Member{{ID: 1, Region: "r1"}, {ID: 2, Region: "r2"}, {ID: 3, Region: "r3"}, {ID: 9, Region: "r3"}}}
	peers := func(applied ...paxosgroup.Slot) (st paxosgroup.Status) {
		st.Membership = members
		for i, slot := range applied {
			st.Peers = append(st.Peers, paxosgroup.PeerStatus{ID: members.Members[i+1].ID, Applied: slot})
		}
		return st
	}
	for _, tc := range []struct {
		name    string
		regions []string
		st      paxosgroup.Status
		settled bool
		want    entry.LSN // commits end at 10, 20, … 100 in slots 101 to 110
		behind  string
	}{
		{"all is applied", []string{"r2"}, peers(110, 0), false, math.MaxUint64, "r2"},
		{"up to the commit that is missing, and no position of its own", []string{"r2"}, peers(104, 0), false, 49, "r2"},
		{"the slowest counts", []string{"r1", "r2", "r3"}, peers(110, 103), false, 39, "r3"},
		{"a region that is replaced has what either replica has", []string{"r3"}, peers(0, 103, 105), false, 59, "r3"},
		{"nothing is heard of a region that is new", []string{"r3"}, peers(110), false, 0, "r3"},
		{"a follower hears nothing", []string{"r2"}, peers(), false, 0, "r2"},
		{"and keeps nobody waiting", []string{"r2"}, peers(), true, math.MaxUint64, ""},
		{"what lies below the log is not known", []string{"r2"}, peers(99), false, 0, "r2"},
		{"this region alone", []string{"r1"}, peers(0, 0), false, math.MaxUint64, ""},
	} {
		t.Run(tc.name, func(t *testing.T) {
			s := newMain(&config.Config{Region: "r1", RemoteApplyRegions: tc.regions})
			s.role.settled, s.view.ground.Slot = tc.settled, 100
			for i := uint64(1); i <= 10; i++ {
				s.account.Own.Add(paxosgroup.Slot(100+i), header(i, entry.LSN(i*10)))
			}
			if to, behind := s.appliedElsewhere(tc.st); to != tc.want || behind != tc.behind {
				t.Errorf("applied up to %d, %q is behind; want %d, %q", to, behind, tc.want, tc.behind)
			}
		})
	}
}

// Two regions that lead a shard each would wait for each other.
func TestNobodyWaitsForRemoteApplyBesideShards(t *testing.T) {
	main := newMain(&config.Config{Region: "r1", RemoteApplyRegions: []string{"r2"}})
	main.view.ground.Slot = 100
	eu := newShard(main.set, "eu", 2)
	main.set.known = append(main.set.known, eu)
	shards, unheard := []*Shard{main}, make([]paxosgroup.Status, 1)
	if to, behind := main.set.AppliedInAll(shards, unheard); to != 0 || behind != "r2" {
		t.Errorf("with all shards in main's log, applied up to %d, %q is behind", to, behind)
	}
	eu.placed.Apart = true
	if to, behind := main.set.AppliedInAll(shards, unheard); to != math.MaxUint64 || behind != "" {
		t.Errorf("with two logs, a commit waits for %q above %d", behind, to)
	}
}
