package compare

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"

	"quorate/paxosgroup"
	"quorate/replication/verify"
	"quorate/sidecar/checks/compare/verifypb"
	"quorate/sidecar/cluster"
	"quorate/sidecar/cluster/sidecarpb"
	"quorate/sidecar/host/config"
	"quorate/sidecar/status/admin"
	"quorate/test/memnet"
)

func TestVerifyWithoutALeader(t *testing.T) {
	for leader, want := range map[string]string{"": "no leader is known", "r2": "ask region r2"} {
		if err := statusOfVerify(&admin.NotLeaderError{Leader: leader}); !strings.Contains(err.Error(), want) {
			t.Errorf("leader %q: %v", leader, err)
		}
	}
}

// A region may replay the parts of one run while the next one, for another shard, is under way.
func TestOutcomesOfRunsAtOnce(t *testing.T) {
	c := &Outcomes{}
	for _, o := range []verify.Outcome{{Run: "main", Number: 1}, {Run: "eu", Number: 1, Equal: true}, {Run: "main", Number: 2, Equal: true}, {Run: "eu", Number: 2, Equal: true}, {Run: "main", Number: 3, Equal: true}} {
		c.add(o)
	}
	for run, want := range map[string][2]int{"main": {3, 1}, "eu": {2, 0}, "another": {0, 0}} {
		reply, err := c.report(t.Context(), &verifypb.OutcomesRequest{Run: run})
		if err != nil || int(reply.Done) != want[0] || len(reply.Unequal) != want[1] {
			t.Errorf("%s: %v, %v; want %d parts, %d of them unequal", run, reply, err, want[0], want[1])
		}
	}
	for i := range 2 * runsMax {
		c.add(verify.Outcome{Run: string(rune('a' + i)), Number: 1})
	}
	if len(c.runs) != runsMax || c.of("main") != nil || c.of(string(rune('a'+2*runsMax-1))) == nil {
		t.Errorf("%d runs are kept", len(c.runs))
	}
}

func TestOutcomesOfALongRunOutlastShortOnes(t *testing.T) {
	c := &Outcomes{}
	for i := 1; i <= 2*runsMax; i++ {
		c.add(verify.Outcome{Run: "long", Number: i, Equal: i > 1})
		c.add(verify.Outcome{Run: string(rune('a' + i)), Number: 1})
	}
	if reply, err := c.report(t.Context(), &verifypb.OutcomesRequest{Run: "long"}); err != nil || len(reply.Unequal) != 1 {
		t.Errorf("%v, %v; want the first part, which differs", reply, err)
	}
}

// A comparison waits for a region that stops answering for some seconds, and not again in the
// next run. One that answers is compared.
func TestVerifyWithoutSilentRegions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		memory := &memnet.Network{}
		l, err := memory.Listen("127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		server := grpc.NewServer()
		sidecarpb.RegisterClusterServer(server, answering{})
		verifypb.RegisterComparisonsServer(server, comparisonsServer{comparer: &Comparer{outcomes: &Outcomes{runs: []*ownOutcomes{{run: "run", done: 1}}}}})
		go func() { _ = server.Serve(l) }()
		defer server.Stop()
		silent, err := memory.Listen("127.0.0.1:0") // never answers
		if err != nil {
			t.Fatal(err)
		}
		defer silent.Close()
		cfg := &config.Config{Region: "r1", Regions: []config.Region{{Name: "r1"}, {Name: "r2", Peer: silent.Addr().String()}, {Name: "r3", Peer: l.Addr().String()}}}
		access, err := cluster.NewAccess(cfg, slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}
		clients := cluster.NewClients(cfg, access)
		clients.Dial = memory.Dial
		defer clients.Close()
		peers := cluster.NewRegions(cfg, clients)
		for _, tc := range []struct {
			known  bool // when the run begins
			within time.Duration
		}{{false, 3 * answersWithin}, {true, answersWithin / 2}} {
			silent, answers := &comparedRegion{name: "r2"}, &comparedRegion{name: "r3"}
			v := &verifyRun{peers: peers, mainPeers: peers, clusterID: 1, name: "run", leader: &verify.Leader{}, regions: []*comparedRegion{silent, answers}}
			v.log = func() (empty paxosgroup.Status) { return empty }
			begun := time.Now()
			if tc.known {
				v.leaveOutSilent(t.Context())
			}
			if err := v.catchUp(t.Context(), -1); err != nil { // as if one part had been sent
				t.Fatal(err)
			}
			if took := time.Since(begun); took > tc.within || !strings.HasPrefix(silent.lost, "it does not answer: ") || answers.lost != "" || answers.done != 1 {
				t.Errorf("known before: %v: after %v the silent region is %+v, the other %+v", tc.known, took, silent, answers)
			}
		}
	})
}

// answering is a region that answers the question for its status.
type answering struct {
	sidecarpb.UnimplementedClusterServer
}

func (answering) Region(context.Context, *sidecarpb.RegionRequest) (*sidecarpb.RegionReply, error) {
	return &sidecarpb.RegionReply{Region: "r2"}, nil
}

func TestResultOfARepairInRounds(t *testing.T) {
	extra := func(keys ...string) (all []*verifypb.Difference) {
		for _, key := range keys {
			all = append(all, &verifypb.Difference{Key: []string{key}, What: verify.Extra})
		}
		return all
	}
	for _, problem := range []string{"", "rows are left"} {
		r := &comparedRegion{outcomes: map[int]*verifypb.Outcome{
			1: {Differences: extra("a")},
			2: {Differences: extra("b", "a"), Repaired: 1, Problem: "rows are left"},
			3: {Differences: extra("b"), Repaired: 1, Problem: problem},
		}}
		(&verifyRun{regions: []*comparedRegion{r}}).supersede(1, 2)
		if got := r.result(1, 3); got.Equal != (problem == "") || got.Problem != problem || got.Repaired != 2 || len(got.Differences) != 2 {
			t.Errorf("the last round has the problem %q, and the result is %v", problem, got)
		}
	}
}
