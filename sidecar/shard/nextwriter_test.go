package shard

import (
	"testing"
	"time"

	"quorate/paxosgroup"
	"quorate/sidecar/status/admin"
)

func TestKeepsUp(t *testing.T) {
	for _, tc := range []struct {
		name   string
		region admin.RegionStatus
		waited time.Duration
		want   bool
	}{
		{"has applied all", admin.RegionStatus{Reachable: true, Applied: 10}, 0, true},
		{"has just begun a long entry", admin.RegionStatus{Reachable: true, Applied: 9}, time.Minute, false},
		{"lags a little", admin.RegionStatus{Reachable: true, Applied: 10, Lag: time.Second}, 0, false},
		{"keeps lagging a little", admin.RegionStatus{Reachable: true, Applied: 10, Lag: time.Second}, nearSoon, true},
		{"has fallen behind since", admin.RegionStatus{Reachable: true, Applied: 10, Lag: time.Minute}, time.Minute, false},
		{"still decodes", admin.RegionStatus{Reachable: true, Applied: 10, Decoding: true}, time.Minute, false},
		{"does not answer", admin.RegionStatus{}, time.Minute, false},
	} {
		if got := keepsUp(tc.region, 10, tc.waited); got != tc.want {
			t.Errorf("%s: %v", tc.name, got)
		}
	}
}

// Readers are ended at once exactly in the logs for which writers wait.
func TestWritersWait(t *testing.T) {
	follow := func(main *Shard) { main.role.proposing = paxosgroup.Ballot{} }
	for _, tc := range []struct {
		name     string
		set      func(main, eu *Shard)
		main, eu bool
	}{
		{"all is led", func(main, eu *Shard) {}, false, false},
		{"the shard is promoted", func(main, eu *Shard) { eu.role.state = admin.StatePromoting }, false, true},
		{"and needs main up to the unfold", func(main, eu *Shard) { eu.role.state, eu.placed.Decided = admin.StatePromoting, 5 }, true, true},
		{"closed, where main is led", func(main, eu *Shard) { eu.placed.Closed = true }, false, true},
		{"closed, elsewhere", func(main, eu *Shard) { follow(main); eu.placed.Closed = true }, false, false},
		{"main is promoted", func(main, eu *Shard) { follow(main); main.role.state = admin.StatePromoting }, true, false},
		{"and has a fold to apply", func(main, eu *Shard) {
			follow(main)
			main.role.state, eu.placed.Apart, eu.placed.Decided = admin.StatePromoting, false, 5
		}, true, true},
	} {
		main, eu := withShard()
		tc.set(main, eu)
		dir := main.set.Directory()
		awaited := dir.MainAwaited()
		if m, e := dir.WritersWait(main, awaited), dir.WritersWait(eu, awaited); m != tc.main || e != tc.eu {
			t.Errorf("%s: main: %v, eu: %v", tc.name, m, e)
		}
	}
}
