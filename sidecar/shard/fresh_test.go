package shard

import (
	"slices"
	"testing"

	"quorate/replication/entry"
	"quorate/sidecar/cluster/placement"
)

// Which logs a read waits for is decided by main's log up to its read index, not by what the
// region knew when the read began.
func TestReadTargets(t *testing.T) {
	main, eu := withShard()
	main.set.learnPlacement(5, &entry.Placement{Shard: "eu", Step: entry.Folded})
	main.view.learned = 5
	if got := main.set.Directory().ReadTargets(9); got != nil {
		t.Errorf("targets %v, though an unfold may lie below the read index", got)
	}
	main.set.learnPlacement(8, &entry.Placement{Shard: "eu", Step: entry.Apart})
	main.view.learned = 9
	if got := main.set.Directory().ReadTargets(9); !slices.Equal(got, []placement.ReadTarget[*Shard]{{Log: main, Slot: 9}, {Log: eu}}) {
		t.Errorf("targets %v, want main's log and eu's", got)
	}
	main.set.learnPlacement(12, &entry.Placement{Shard: "eu", Step: entry.Folded})
	if got := main.set.Directory().ReadTargets(9); !slices.Equal(got, []placement.ReadTarget[*Shard]{{Log: main, Slot: 12}}) {
		t.Errorf("targets %v, want main's log up to the fold", got)
	}
	main.set.learnPlacement(13, &entry.Placement{Shard: "us", Number: 3, Step: entry.Apart})
	if got := main.set.Directory().ReadTargets(9); got != nil {
		t.Errorf("targets %v, though the group of a new shard has not started", got)
	}
}
