package placement

import (
	"testing"

	"quorate/paxosgroup"
	"quorate/replication/entry"
)

// A shard takes writes in one log at a time, however much of the other log a region has
// learned, and in whatever order.
func TestShardOpensInOneLog(t *testing.T) {
	at := func(slot paxosgroup.Slot, step entry.Step, after uint64) func(*Record) {
		return func(r *Record) { r.Learn(slot, &entry.Placement{Step: step, After: after}) }
	}
	for _, tc := range []struct {
		name  string
		steps []func(*Record)
		open  bool
	}{
		{"just made", nil, false},
		{"set apart", []func(*Record){at(10, entry.Apart, 0)}, true},
		{"opened", []func(*Record){at(10, entry.Apart, 0), at(1, entry.Opened, 10)}, true},
		{"led_from_image_behind_closed", []func(*Record){at(10, entry.Apart, 0), at(1, entry.Opened, 10), at(7, entry.Closed, 0)}, false},
		{"learned from the other end", []func(*Record){at(1, entry.Opened, 10), at(7, entry.Closed, 0), at(10, entry.Apart, 0)}, false},
		{"folded", []func(*Record){at(10, entry.Apart, 0), at(1, entry.Opened, 10), at(7, entry.Closed, 0), at(20, entry.Folded, 7)}, false},
		{"set apart again", []func(*Record){at(10, entry.Apart, 0), at(1, entry.Opened, 10), at(7, entry.Closed, 0), at(20, entry.Folded, 7), at(30, entry.Apart, 0)}, true},
		{"learned a second time", []func(*Record){at(10, entry.Apart, 0), at(20, entry.Folded, 7), at(10, entry.Apart, 0)}, false},
	} {
		t.Run(tc.name, func(t *testing.T) {
			var r Record
			for _, step := range tc.steps {
				step(&r)
			}
			if r.MayOpen() != tc.open {
				t.Errorf("may open: %v, want %v (%+v)", r.MayOpen(), tc.open, r)
			}
		})
	}
}
