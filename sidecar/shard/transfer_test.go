package shard

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/sidecar/status/admin"
)

func TestWhyARegionCannotTakeOver(t *testing.T) {
	for want, r := range map[string]admin.RegionStatus{
		"":                             {Reachable: true, Healthy: true, State: admin.StateFollowing, Health: "ok"},
		"it is starting":               {Reachable: true, Healthy: true, State: admin.StateStarting, Health: "ok"},
		"it is stopped: no PostgreSQL": {Reachable: true, State: admin.StateStopped, Health: "no PostgreSQL"},
		"does not answer: refused":     {State: admin.StateFollowing, Health: "does not answer: refused"},
	} {
		if got := unready(r); got != want {
			t.Errorf("%+v: %q, want %q", r, got, want)
		}
	}
}

// TestTransferWaitsForReplay: while the next leader applies a long schema change, the present
// one goes on taking writes.
func TestTransferWaitsForReplay(t *testing.T) {
	for _, tc := range []struct {
		name    string
		within  time.Duration
		lag     func(passed time.Duration) time.Duration
		want    time.Duration // of waiting
		refused string
	}{
		{"it keeps up", nearWithin, func(time.Duration) time.Duration { return nearLag }, 0, ""},
		{"it applies a schema change", nearWithin, func(passed time.Duration) time.Duration {
			if passed < 4*time.Second {
				return time.Second + passed
			}
			return 0
		}, 4 * time.Second, ""},
		{"it is a little behind all the time", nearWithin, func(time.Duration) time.Duration { return nearLagMax }, nearWithin, ""},
		{"it is far behind", nearWithin, func(passed time.Duration) time.Duration { return time.Minute + passed }, nearWithin, "its database is 1m30s behind"},
		{"the leader has no time", 0, func(time.Duration) time.Duration { return time.Minute }, 0, ""},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				begun := time.Now()
				reason := awaitNear(t.Context(), func() admin.RegionStatus {
					return admin.RegionStatus{Reachable: true, Healthy: true, State: admin.StateFollowing, Lag: tc.lag(time.Since(begun))}
				}, tc.within)
				if waited := time.Since(begun); waited != tc.want || !strings.HasPrefix(reason, tc.refused) || (reason == "") != (tc.refused == "") {
					t.Errorf("waited %v, want %v; refused with %q, want %q", waited, tc.want, reason, tc.refused)
				}
			})
		})
	}
}

func TestTransferWaitsForARegionThatStarts(t *testing.T) {
	following := admin.RegionStatus{Reachable: true, Healthy: true, State: admin.StateFollowing}
	for _, tc := range []struct {
		name    string
		within  time.Duration
		state   func(passed time.Duration) admin.RegionStatus
		want    time.Duration // of waiting
		refused string
	}{
		{"it was restarted", nearWithin, func(passed time.Duration) admin.RegionStatus {
			switch {
			case passed < 500*time.Millisecond:
				return admin.RegionStatus{Health: "does not answer"}
			case passed < time.Second:
				return admin.RegionStatus{Reachable: true, State: admin.StateStarting}
			}
			return following
		}, time.Second, ""},
		{"it has just handed over", nearWithin, func(passed time.Duration) admin.RegionStatus {
			if passed < time.Second {
				return admin.RegionStatus{Reachable: true, Healthy: true, State: admin.StateDemoting}
			}
			return following
		}, time.Second, ""},
		{"its server decodes", nearWithin, func(passed time.Duration) admin.RegionStatus {
			r := following
			r.Decoding = passed < 3*time.Second
			return r
		}, 3 * time.Second, ""},
		{"it is down", nearWithin, func(time.Duration) admin.RegionStatus { return admin.RegionStatus{Health: "does not answer"} }, comingWithin, "does not answer"},
		{"the leader has no time", 0, func(time.Duration) admin.RegionStatus { return admin.RegionStatus{Health: "does not answer"} }, 0, "does not answer"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				begun := time.Now()
				reason := awaitNear(t.Context(), func() admin.RegionStatus { return tc.state(time.Since(begun)) }, tc.within)
				if waited := time.Since(begun); waited != tc.want || reason != tc.refused {
					t.Errorf("waited %v, want %v; refused with %q, want %q", waited, tc.want, reason, tc.refused)
				}
			})
		})
	}
}

// A region that was near may fail, or fall behind, while the clients get ready.
func TestRegionFailsWhileClientsGetReady(t *testing.T) {
	following := admin.RegionStatus{Reachable: true, Healthy: true, State: admin.StateFollowing}
	behind, decoding := following, following
	behind.Lag, decoding.Decoding = time.Minute, true
	for _, tc := range []struct {
		name    string
		later   admin.RegionStatus
		near    time.Duration
		refused string
	}{
		{"it keeps up", following, nearWithin, ""},
		{"its server stops", admin.RegionStatus{Reachable: true, State: admin.StateStopped, Health: "no PostgreSQL"}, nearWithin, "it is stopped"},
		{"it falls behind", behind, nearWithin, "its database is 1m0s behind"},
		{"its server has much to decode", decoding, nearWithin, "its server still decodes"},
		{"it falls behind, and the leader has no time", behind, 0, ""},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				begun := time.Now()
				latest := keepAsking(t.Context(), func(context.Context) admin.RegionStatus {
					if time.Since(begun) < 5*time.Second {
						return following
					}
					return tc.later
				})
				time.Sleep(10 * time.Second)
				if reason := unfit(*latest(), tc.near); !strings.HasPrefix(reason, tc.refused) || (reason == "") != (tc.refused == "") {
					t.Errorf("refused with %q, want %q", reason, tc.refused)
				}
			})
		})
	}
}

// Leadership can move before a transfer is asked for. That is no fault of the region that is
// to lead.
func TestRefusedTransfer(t *testing.T) {
	for _, said := range []error{&admin.NotLeaderError{Leader: "r2"}, &admin.CannotLeadError{Region: "r3", Reason: "it is seeding"}} {
		err := refusedTransfer("r3", admin.Refusal(said))
		_, moved := errors.AsType[*admin.NotLeaderError](err)
		if _, want := said.(*admin.NotLeaderError); moved != want || !strings.Contains(err.Error(), said.Error()) {
			t.Errorf("%v: %v", said, err)
		}
	}
	kept := &keptError{"r1", fmt.Errorf("close the fence: %w", &catalog.BusyError{Open: 3, Committing: 2})}
	const want = "not transferred, because 3 transactions did not end in time, 2 of them in COMMIT. Region r1 takes writes again"
	if err := refusedTransfer("r3", admin.Refusal(kept)); !strings.HasPrefix(err.Error(), want) {
		t.Errorf("a leader that gave up: %v", err)
	}
}

func TestSuccessorsOfAGroupAtRest(t *testing.T) {
	now := paxosgroup.Instant(0).Add(time.Hour)
	for _, tc := range []struct {
		name   string
		silent [2]time.Duration
		want   int
	}{
		{"one is down", [2]time.Duration{0, 2 * time.Second}, 1},
		{"the status is old", [2]time.Duration{2 * time.Second, 2 * time.Second}, 2},
		{"both are down", [2]time.Duration{5 * time.Second, 5 * time.Second}, 0},
	} {
		peers := []paxosgroup.PeerStatus{{LastHeard: now.Add(-tc.silent[0])}, {LastHeard: now.Add(-tc.silent[1])}}
		if got := answering(peers, now, 3*time.Second); len(got) != tc.want {
			t.Errorf("%s: %d answer, want %d", tc.name, len(got), tc.want)
		}
	}
}

// Writes would pause for a replica that is gone.
func TestWipedRegionCannotLeadBeforeItsVote(t *testing.T) {
	former, learner := paxosgroup.Member{ID: 2, Region: "r2", Kind: paxosgroup.Voter}, paxosgroup.Member{ID: 4, Region: "r2", Kind: paxosgroup.Learner}
	voter := paxosgroup.Member{ID: 4, Region: "r2", Kind: paxosgroup.Voter}
	for _, tc := range []struct {
		name    string
		members []paxosgroup.Member
		refused bool
	}{
		{"it is no member of this group yet", []paxosgroup.Member{former}, true},
		{"it learns", []paxosgroup.Member{former, learner}, true},
		{"it has the vote", []paxosgroup.Member{voter}, false},
	} {
		if reason := voteless(admin.RegionStatus{Name: "r2", ReplicaID: 4}, paxosgroup.Membership{Members: tc.members}); (reason != "") != tc.refused {
			t.Errorf("%s: refused with %q", tc.name, reason)
		}
	}
}

func TestALateAnswerIsNoRefusal(t *testing.T) {
	for name, tc := range map[string]struct {
		answersAfter, within time.Duration
		heard, want          bool
	}{
		"it is late":              {5 * time.Second, lateWithin, true, true},
		"it never answers":        {time.Hour, lateWithin, true, false},
		"its replica is silent":   {5 * time.Second, lateWithin, false, false},
		"the leader has to leave": {5 * time.Second, 0, true, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			begun := time.Now()
			r := askWhileHeard(t.Context(), tc.within, func() bool { return tc.heard }, func() admin.RegionStatus {
				time.Sleep(time.Second)
				return admin.RegionStatus{Reachable: time.Since(begun) >= tc.answersAfter}
			})
			if r.Reachable != tc.want {
				t.Errorf("%s: reachable: %v", name, r.Reachable)
			}
		})
	}
}

func TestAnUrgentTransferGoesFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var q turns
		var order []string
		turn, done, _ := q.take(t.Context(), false)
		queue := func(name string, urgent bool) {
			go func() {
				_, done, _ := q.take(t.Context(), urgent)
				order = append(order, name)
				done()
			}()
			synctest.Wait()
		}
		if queue("automatic", false); turn.Err() != nil {
			t.Error("an automatic transfer has interrupted another")
		}
		if queue("urgent", true); !errors.Is(context.Cause(turn), errOvertaken) || order != nil {
			t.Errorf("the first transfer was told %v, and %v ran beside it", context.Cause(turn), order)
		}
		bounded, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, _, err := q.take(bounded, true); err == nil {
			t.Error("two transfers have the turn")
		}
		done()
		if synctest.Wait(); !slices.Equal(order, []string{"urgent", "automatic"}) {
			t.Errorf("the order is %v", order)
		}
	})
}
