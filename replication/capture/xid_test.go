package capture

import (
	"testing"
	"time"

	"quorate/replication/xid"
)

// TestIdsOfAnIdleDatabase: the stream has seen no transaction while its server has used up billions of ids.
func TestIdsOfAnIdleDatabase(t *testing.T) {
	opened := time.Now()
	for _, start := range []uint64{800, 5<<32 | 800, 5<<32 | 0xfffffff0} {
		for _, used := range []uint64{1<<31 + 1000, 1 << 32, 7<<32 + 12345} {
			x, now := xidExtender{newest: start}, opened.Add(1000*time.Hour)
			if err := x.follow(xid.Reading{Next: start + used - 50, At: now}, opened, now); err != nil {
				t.Fatal(err)
			}
			if got := x.extend(uint32(start + used)); got != start+used {
				t.Errorf("%d ids after %x: %x, want %x", used, start, got, start+used)
			}
		}
	}
}

func TestOldReadingsOfTheCounter(t *testing.T) {
	x, opened := xidExtender{newest: 800}, time.Now()
	ofFormerServer := xid.Reading{Next: 9 << 32, At: opened.Add(-time.Second)}
	if err := x.follow(ofFormerServer, opened, opened.Add(time.Second)); err != nil || x.extend(900) != 900 {
		t.Errorf("a reading from before the stream has given the id %x: %v", x.newest, err)
	}
	if err := x.follow(ofFormerServer, opened, opened.Add(2*counterAgeMax)); err == nil {
		t.Error("the stream goes on without a reading")
	}
}
