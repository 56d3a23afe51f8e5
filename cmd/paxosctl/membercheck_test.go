package main

import (
	"fmt"
	"strings"
	"testing"

	"quorate/sidecar/host/config"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/diagnosis/diagnosispb"
)

func TestMemberCheck(t *testing.T) {
	type world struct {
		restart
		admin.ClusterStatus
		reports []*diagnosispb.Report
	}
	witness := func(r *admin.RegionStatus) {
		r.Kind, r.Role, r.State = config.KindWitness, admin.RoleWitness, admin.StateWitness
	}
	// stop has r3 lead, while the databases of some other regions are out of service.
	stop := func(w *world, regions ...int) {
		w.Leader = "r3"
		for i := range w.Regions {
			w.Regions[i].Leader, w.Regions[i].Role, w.Regions[i].State = "r3", admin.RoleFollower, admin.StateFollowing
		}
		w.Regions[2].Role, w.Regions[2].State = admin.RoleLeader, admin.StateLeading
		for _, i := range regions {
			w.Regions[i].State, w.Regions[i].Healthy = admin.StateStopped, false
		}
	}
	for _, tc := range []struct {
		name   string
		change func(*world)
		want   string // in the error; empty: there is none
	}{
		{"the leader of three healthy regions", func(*world) {}, ""},
		{"its own fault is a reason to restart it", func(w *world) { w.Regions[0].Healthy = false }, ""},
		{"a witness completes the quorum", func(w *world) { witness(&w.Regions[2]) }, ""},
		{"the version that is being left", func(w *world) { w.postgres = []uint{19, 18} }, ""},
		{"both followers have stopped, and still vote", func(w *world) { stop(w, 0, 1) }, ""},
		{"its server has never started", func(w *world) { stop(w, 0); w.reports[0].Postgres = "" }, ""},
		{"it has stopped, and none leads", func(w *world) { stop(w, 0, 1); w.Leader = "" }, ""},
		{"it has stopped, and its vote is needed", func(w *world) { stop(w, 0); w.Regions[1].Reachable = false }, "the others have 1"},
		{"it has stopped, and is of another version", func(w *world) { stop(w, 0); w.postgres = []uint{19} }, "PostgreSQL 18, not 19"},
		{"it is the last follower that works", func(w *world) { stop(w, 1) }, "the others have 1"},
		{"another cluster", func(w *world) { w.cluster = "bank" }, "cluster shop, not bank"},
		{"another region", func(w *world) { w.region = "r2" }, "region r1, not r2"},
		{"another major version", func(w *world) { w.postgres = []uint{19} }, "PostgreSQL 18, not 19"},
		{"a server that was never reached", func(w *world) { w.reports[0].Postgres = "" }, "not known"},
		{"no leader", func(w *world) { w.Leader = "" }, "no leader"},
		{"a region is down", func(w *world) { w.Regions[1].Reachable = false }, "the others have 1"},
		{"a region has a fault", func(w *world) { w.Regions[1].Healthy, w.Regions[1].Health = false, "disk full" }, "r2: disk full"},
		{"a region does not vote yet", func(w *world) { w.reports[1].Silent = true }, "the others have 1"},
		{"a new replica is catching up", func(w *world) { w.Regions[1].Kind = config.KindLearner }, "the others have 1"},
		{"only witnesses are left", func(w *world) { witness(&w.Regions[1]); witness(&w.Regions[2]) }, "0 can lead"},
		{"elections need every voter", func(w *world) { w.Phase1, w.Phase2 = 3, 1 }, "need 3"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			w := world{
				region: "r1", cluster: "shop", postgres: []uint{18},
				Cluster: "shop", Region: "r1", Leader: "r1", Voters: 3, Phase1: 2, Phase2: 2,
			}
			for i := range 3 {
				name := fmt.Sprint("r", i+1)
				w.Regions = append(w.Regions, admin.RegionStatus{Name: name, Reachable: true, Healthy: true, Health: "ok", Leader: "r1",
					Kind: config.KindVoter, Role: admin.RoleFollower, State: admin.StateFollowing})
				w.reports = append(w.reports, &diagnosispb.Report{Region: name, Examined: true, Postgres: "18.1 (Debian 18.1-1)"})
			}
			w.Regions[0].Role, w.Regions[0].State = admin.RoleLeader, admin.StateLeading
			tc.change(&w)
			if err := w.check(w.ClusterStatus, w.reports); (err == nil) != (tc.want == "") || err != nil && !strings.Contains(err.Error(), tc.want) {
				t.Errorf("got %v, want %q", err, tc.want)
			}
		})
	}
}
