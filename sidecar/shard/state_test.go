package shard

import (
	"slices"
	"testing"

	"quorate/sidecar/status/admin"
)

func TestTransitionsFromEachState(t *testing.T) {
	working := []State{admin.StateStarting, admin.StateFollowing, admin.StatePromoting, admin.StateLeading, admin.StateDemoting}
	all := append([]State{admin.StateRepairing, admin.StateSeeding, admin.StateStopped, admin.StateWitness, admin.StateGateway}, working...)
	for name, tc := range map[string]struct {
		do      func(*Shard)
		from    []State
		to      State
		settles bool
	}{
		"Lead":           {(*Shard).Lead, working, admin.StateLeading, false},
		"beginPromotion": {func(s *Shard) { s.beginPromotion() }, []State{admin.StateFollowing}, admin.StatePromoting, false},
		"beginHandOver":  {func(s *Shard) { s.beginHandOver() }, working, admin.StateDemoting, false},
		"beginDemotion":  {(*Shard).beginDemotion, working, admin.StateDemoting, false},
		"follow":         {(*Shard).follow, []State{admin.StateDemoting}, admin.StateFollowing, true},
		"logClosed":      {(*Shard).logClosed, working, admin.StateFollowing, true},
		"Quarantine":     {(*Shard).Quarantine, all, admin.StateRepairing, false},
	} {
		for _, from := range all {
			_, s := withShard()
			s.role.state = from
			tc.do(s)
			want, settled := from, false
			if slices.Contains(tc.from, from) {
				want, settled = tc.to, tc.settles
			}
			if s.State() != want || s.Settled() != settled {
				t.Errorf("%s when %s: %s and settled %v, want %s and %v", name, from, s.State(), s.Settled(), want, settled)
			}
		}
	}
}
