package cluster

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/paxosgroup"
	"quorate/sidecar/cluster/sidecarpb"
	"quorate/sidecar/host/config"
)

func TestEvidence(t *testing.T) {
	const own, former, other = 1, 2, 3
	id := &Identity{ClusterID: own, Predecessors: []Predecessor{{ClusterID: former, ReplicasBelow: 4}}}
	record := config.NewRecord([]config.Region{{Name: "r1"}, {Name: "r2"}, {Name: "r3"}}, config.Settings{}).Without("r2")
	epoch := func(n uint64) paxosgroup.Membership { return paxosgroup.Membership{Epoch: n, Record: "a record"} }
	for name, tc := range map[string]struct {
		call call
		want string // ahead, rivals, and the epoch of the record that is taken
	}{
		"a member that joined meanwhile":         {call{region: "r4", clusterID: own, members: epoch(9)}, "[r4] [] 9"},
		"a new machine under a known name":       {call{region: "r1", clusterID: own, members: epoch(9)}, "[r1] [] 9"},
		"a removed region that has not heard":    {call{region: "r2", clusterID: own, members: epoch(4)}, "[] [] 0"},
		"a removed region brings no record":      {call{region: "r2", clusterID: own, members: epoch(9)}, "[r2] [] 0"},
		"an unknown region of an older version":  {call{region: "r4"}, "[r4] [] 0"},
		"a removed region of an older version":   {call{region: "r2"}, "[] [] 0"},
		"a lost region that is about to retire":  {call{region: "r2", clusterID: former, replica: 3}, "[] [] 0"},
		"a region that the recovery didn't know": {call{region: "r4", clusterID: former, replica: 4}, "[] [r4] 0"},
		"a cluster that was created again":       {call{region: "r1", clusterID: other, members: epoch(9)}, "[] [r1] 0"},
	} {
		synctest.Test(t, func(t *testing.T) {
			cfg := &config.Config{Region: "r3"}
			config.NewDirectory(cfg).Set(record)
			callers := newCallers(cfg)
			judged := func() string {
				e := callers.Evidence(id, 5)
				return fmt.Sprint(e.Ahead, e.Rivals, e.newest.Epoch)
			}
			if tc.call.at = time.Now(); tc.call.clusterID != 0 {
				tc.call.greeted = tc.call.at
			}
			callers.note(tc.call)
			callers.note(call{region: tc.call.region, at: time.Now()}) // its other calls are refused
			if got := judged(); got != tc.want {
				t.Errorf("%s: got %s, want %s", name, got, tc.want)
			}
			time.Sleep(callCountsFor + time.Second)
			if got := judged(); got != "[] [] 0" {
				t.Errorf("%s, after its calls have ceased: %s", name, got)
			}
		})
	}
}

// Region r9 is not on the list of r1, which hears its greeting under no other name.
func TestUnknownRegionIsHeard(t *testing.T) {
	regions := certified(t)
	callers := serve(t, regions["r1"], answerAll).callers
	peers := NewClients(regions["r9"], plain(t, regions["r9"]))
	defer peers.Close()
	conn, err := peers.Conn("r1")
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	_, members := recorded(t, 3)
	members.Epoch = 7
	for as, want := range map[string]codes.Code{"r2": codes.PermissionDenied, "r9": codes.OK} {
		greeting := &sidecarpb.Greeting{Cluster: "c", Region: as, ClusterId: 1, Membership: paxosgroup.EncodeMembership(members)}
		if _, err := sidecarpb.NewGreetingsClient(conn).Greet(ctx, greeting, grpc.WaitForReady(true)); status.Code(err) != want {
			t.Errorf("as %s: %v", as, err)
		}
	}
	if e := callers.Evidence(&Identity{ClusterID: 1}, 1); fmt.Sprint(e.Ahead) != "[r9]" || e.newest.Record != members.Record {
		t.Errorf("the evidence is %+v", e)
	}
}

// A call from a member uses up the permission, so that no cluster is created when the calls cease.
func TestCalledRegionCreatesNoCluster(t *testing.T) {
	p := parties(t, 1)[0]
	p.cfg.ClusterRecord = true
	if err := PermitCreation(p.cfg.DataDir); err != nil {
		t.Fatal(err)
	}
	p.peers.Callers().note(call{region: "r2", at: time.Now()})
	waiting, err := p.member.attempt(t.Context(), nil)
	if id, _ := p.member.Current(); err != nil || id != nil || !strings.Contains(waiting, "was called by r2") || mayCreate(p.cfg.DataDir) {
		t.Errorf("identity %+v, waiting for %q: %v", id, waiting, err)
	}
}
