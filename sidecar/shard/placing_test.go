package shard

import (
	"errors"
	"testing"

	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/sidecar/shard/shardlog"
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
