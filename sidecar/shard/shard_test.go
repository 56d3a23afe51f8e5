package shard

import (
	"testing"
	"time"

	"quorate/paxosgroup"
	"quorate/replication/entry"
)

func header(xid uint64, end entry.LSN) entry.Header {
	return entry.Header{Xid: xid, EndLSN: end, CommitTime: time.UnixMicro(int64(xid)), Checksum: uint32(xid) * 7, Changes: 1, BodyBytes: 10}
}

func TestLagIsTheAgeOfWhatWaits(t *testing.T) {
	var times slotTimes
	at := time.Unix(1000, 0)
	for i := range 10 {
		times.add(paxosgroup.Slot(10*(i+1)), at.Add(time.Duration(i)*time.Second))
	}
	now := at.Add(10 * time.Second)
	for _, tc := range []struct {
		applied paxosgroup.Slot
		want    time.Duration
	}{{100, 0}, {95, time.Second}, {10, 9 * time.Second}, {0, 10 * time.Second}} {
		if got := times.lag(tc.applied, 100, now); got != tc.want {
			t.Errorf("applied %d: lag %v, want %v", tc.applied, got, tc.want)
		}
	}
}

// TestLagOfSlotsInQuickSuccession: the younger of them count as old as the first.
func TestLagOfSlotsInQuickSuccession(t *testing.T) {
	var times slotTimes
	at := time.Unix(1000, 0)
	times.add(1, at)
	times.add(2, at.Add(50*time.Millisecond))
	if got := times.lag(1, 2, at.Add(10*time.Second)); got != 10*time.Second {
		t.Errorf("lag %v", got)
	}
}

// TestLagOfADatabaseThatIsDown: it grows for as long as nothing is applied.
func TestLagOfADatabaseThatIsDown(t *testing.T) {
	var times slotTimes
	begun := time.Unix(1000, 0)
	for passed := time.Duration(0); passed < 24*time.Hour; passed += 10 * time.Second {
		for i := range 10 {
			times.add(paxosgroup.Slot(passed/time.Second)+paxosgroup.Slot(i)+1, begun.Add(passed+time.Duration(i)*time.Second))
		}
		now := passed + 9*time.Second
		if got := times.lag(0, paxosgroup.Slot(now/time.Second)+1, begun.Add(now)); got != now {
			t.Fatalf("after %v the lag is %v", now, got)
		}
	}
}
