package shard

import (
	"testing"

	"quorate/paxosgroup"
	"quorate/sidecar/status/admin"
)

func TestInterruptedUntilTheNextTerm(t *testing.T) {
	led := opening{term: paxosgroup.Ballot{Counter: 1, Replica: 1}}
	own, foreign := termInfo{incarnation: 1, slot: 10}, termInfo{incarnation: 2, slot: 10}
	for name, c := range map[string]struct {
		role roleState
		term termInfo
		want bool
	}{
		"it has just started":           {roleState{state: admin.StateStarting}, foreign, true},
		"no other region has led since": {roleState{state: admin.StateFollowing, opened: led, applied: 20}, own, true},
		"it has not applied the next":   {roleState{state: admin.StateDemoting, opened: led, applied: 9}, foreign, true},
		"it follows its successor":      {roleState{state: admin.StateFollowing, opened: led, applied: 10}, foreign, false},
		"it has never led":              {roleState{state: admin.StateFollowing, applied: 9}, foreign, false},
		"it takes writes":               {roleState{state: admin.StateLeading, opened: led, applied: 20, open: true}, own, false},
	} {
		s, _ := withShard()
		s.incarnation, s.role, s.view.term = own.incarnation, c.role, c.term
		if got := s.Interrupted(); got != c.want {
			t.Errorf("%s: interrupted: %v", name, got)
		}
	}
}
