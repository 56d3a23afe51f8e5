package shard

import (
	"errors"
	"testing"
	"time"

	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/sidecar/shard/shardlog"
	"quorate/sidecar/status/admin"
)

// TestOnlyEffectiveSlotsAreNamed: main's log names the slot in which a shard's log was closed
// only when that is effective, and in this database. If main's log named any other, every
// region would wait for it, perhaps for ever.
func TestOnlyEffectiveSlotsAreNamed(t *testing.T) {
	main, eu := withShard()
	eu.placed.Decided, eu.placed.Opened = 10, 10
	closing := entry.Payload{Type: entry.TypePlacement, Placement: &entry.Placement{Shard: "eu", Number: 2, Step: entry.Closed}}
	learn := func(slot paxosgroup.Slot, v paxosgroup.Verdict) {
		t.Helper()
		d := &paxosgroup.Delivered{Slot: slot, Verdict: v, Entry: paxosgroup.Entry{Kind: paxosgroup.KindData, Payload: closing.Append(nil)}}
		eu.learnOne(&shardlog.Entry{Delivered: *d, Payload: closing})
	}
	closed := func(applied, want paxosgroup.Slot) {
		t.Helper()
		eu.role.applied = applied
		got := paxosgroup.Slot(0)
		if s, ok := main.set.Directory().NextToFold(); ok {
			got = s.placed.Gate
		}
		if got != want {
			t.Errorf("applied up to slot %d: main's log would name slot %d, want %d", applied, got, want)
		}
	}
	learn(7, paxosgroup.Void)
	closed(7, 0)
	learn(9, paxosgroup.Effective)
	closed(8, 0)
	closed(9, 9)
}

// TestClosedLogStaysClosed: a region that is elected may learn only then that the last leader
// had closed the shard's log. It must not open the gate: main's log continues from that slot.
func TestClosedLogStaysClosed(t *testing.T) {
	_, eu := withShard()
	eu.placed.Decided, eu.placed.Opened, eu.placed.Gate, eu.placed.Closed = 10, 10, 9, true
	se := eu.NewSession(SessionConfig{})
	if err := se.openLog(t.Context(), paxosgroup.Ballot{Counter: 2, Replica: 1}); !errors.Is(err, errLogClosed) {
		t.Errorf("got %v, want %v", err, errLogClosed)
	}
}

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
