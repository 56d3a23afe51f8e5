package shard

import (
	"math"
	"testing"

	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/sidecar/host/config"
)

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
		{"whoever does not lead hears nothing", []string{"r2"}, peers(), false, 0, "r2"},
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
