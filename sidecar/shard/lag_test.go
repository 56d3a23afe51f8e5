package shard

import (
	"testing"
	"time"

	"quorate/paxosgroup"
)

// A region that has been down for an hour must not be called as old as the process.
func TestOldSlotsKeepTheirAge(t *testing.T) {
	const slots = 200_000 // one a second
	var times slotTimes
	for slot := range paxosgroup.Slot(slots) {
		times.add(slot+1, time.Unix(int64(slot), 0))
	}
	for behind := paxosgroup.Slot(1); behind < slots; behind *= 3 {
		want := time.Duration(behind) * time.Second
		if got := times.lag(slots-behind, slots, time.Unix(slots, 0)); got < want || got > want+want/slotTimesPrecision {
			t.Errorf("a lag of %v is reported as %v", want, got)
		}
	}
	if len(times.slots) > slotTimesMax {
		t.Errorf("%d times are kept", len(times.slots))
	}
}
