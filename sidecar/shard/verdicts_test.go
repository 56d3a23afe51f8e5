package shard

import (
	"testing"

	"quorate/replication/entry"
	"quorate/sidecar/status/admin"
)

// A mark that left out a log would make its commits look lost. So there is none while a shard may be unknown.
func TestMarksNeedAllShards(t *testing.T) {
	main, _ := withShard()
	set := main.set
	set.learnPlacement(5, &entry.Placement{Shard: "eu", Step: entry.Folded})
	main.view.learned = 6
	if got := set.positions(set.placedUpTo()); len(got) != 1 || got[0].Slot != 6 {
		t.Errorf("positions %v, want slot 6 of main's log", got)
	}

	main.role.state, set.witnessed.learned = admin.StateGateway, 7
	if got := set.positions(set.placedUpTo()); got != nil {
		t.Errorf("positions %v, though a shard may be older than this gateway's log", got)
	}
	set.witnessed.knowsShards = true
	if got := set.positions(set.placedUpTo()); len(got) != 1 || got[0].Slot != 7 {
		t.Errorf("positions %v, want slot 7 of main's log", got)
	}

	set.learnPlacement(8, &entry.Placement{Shard: "us", Number: 3, Step: entry.Apart})
	if got := set.positions(8); got != nil {
		t.Errorf("positions %v, though the group of a new shard has not started", got)
	}
}
