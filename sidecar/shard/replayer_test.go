package shard

import (
	"context"
	"testing"
	"time"

	"quorate/paxosgroup"
	"quorate/replication/ahead"
	"quorate/sidecar/cluster"
	"quorate/sidecar/host/config"
	"quorate/sidecar/status/admin"
)

// Replay rests between batches, unless something waits for it.
func TestRestOfReplay(t *testing.T) {
	rest := func(patience time.Duration, change func(*Shard)) error {
		s := newMain(&config.Config{Region: "r2"})
		s.role.applied = 5
		s.hasten(5)
		ctx, cancel := context.WithTimeout(t.Context(), patience)
		defer cancel()
		go change(s)
		r := &replayer{shard: s, mu: s.mu}
		return r.rest(ctx, time.Hour)
	}
	if err := rest(20*time.Millisecond, func(*Shard) {}); err == nil {
		t.Error("no rest, although nothing waits")
	}
	if err := rest(time.Minute, func(s *Shard) { s.hasten(6) }); err != nil {
		t.Errorf("a read waits: %v", err)
	}
	if err := rest(time.Minute, func(s *Shard) {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.view.term.slot = 6
		s.mu.Notify()
	}); err != nil {
		t.Errorf("a term of this region waits: %v", err)
	}
}

// The leader's command waits until a majority has the index, or no further region will have it.
func TestAwaitBuild(t *testing.T) {
	with := func(token string, state ahead.State) admin.RegionStatus {
		return admin.RegionStatus{Reachable: true, State: admin.StateFollowing, Kind: cluster.MemberKind(paxosgroup.Voter),
			IndexBuilds: []admin.IndexBuild{{Token: token, State: string(state)}}}
	}
	building, complete, givenUp, unaware := with("a", ahead.Building), with("a", ahead.Complete), with("a", ahead.GivenUp), with("b", ahead.Complete)
	away, learner := building, complete
	away.Reachable, learner.Kind = false, cluster.MemberKind(paxosgroup.Learner)
	for _, tc := range []struct {
		name   string
		others followers
		needed int
		want   bool
	}{
		{"alone", nil, 0, false},
		{"the announcement is on its way", followers{unaware, unaware}, 1, true},
		{"one of two has it", followers{complete, building}, 1, false},
		{"one of four has it", followers{complete, building, givenUp, away}, 2, true},
		{"nobody will have it", followers{givenUp, away}, 1, false},
		{"only a learner has it", followers{learner, building}, 1, true},
	} {
		if got := tc.others.awaitBuild("a", tc.needed); got != tc.want {
			t.Errorf("%s: the command waits: %v", tc.name, got)
		}
	}
}
