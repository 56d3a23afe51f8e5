package shardlog

import (
	"math"
	"testing"
	"testing/synctest"
	"time"

	"quorate/paxosgroup"
)

// TestNoImageIsBegunBelowACut checks that the log still holds the entries with which
// the receiver of an image continues; otherwise no image is sent.
func TestNoImageIsBegunBelowACut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var s Holds
		s.BeginTruncation(100, time.Now())
		if _, err := s.Claim(Image, 99, nil); err == nil {
			t.Error("an image below a cut that is under way holds the log")
		}
		claim, err := s.Claim(Image, 100, nil)
		if err != nil {
			t.Fatal(err)
		}
		if got := s.List(time.Now()).Limit(); got != 100 {
			t.Errorf("the log may be cut at %d", got)
		}
		if s.BeginTruncation(101, time.Now()) {
			t.Error("the log is truncated past a hold")
		}
		claim.Release()
		if got := s.List(time.Now().Add(heldAfterRelease - time.Second)).Limit(); got != 100 {
			t.Errorf("the receiver has had no time: cut at %d", got)
		}
		if got := s.List(time.Now().Add(heldAfterRelease + time.Second)).Limit(); got != math.MaxUint64 {
			t.Errorf("cut at %d only", got)
		}
	})
}

func TestSpansAreNotCut(t *testing.T) {
	var sp Spans
	sp.Begin(10)
	sp.Finish(15)
	sp.Begin(20) // overtaken by another attempt
	sp.Begin(30)
	for limit, want := range map[paxosgroup.Slot]paxosgroup.Slot{9: 9, 10: 9, 14: 9, 15: 15, 19: 19, 20: 19, 29: 19, 30: 29, 99: 29} {
		if got := sp.Whole(limit); got != want {
			t.Errorf("up to %d: %d, want %d", limit, got, want)
		}
	}
	sp.Finish(40)
	sp.Forget(30)
	if len(sp) != 1 || sp.Whole(35) != 29 || sp.Whole(40) != 40 {
		t.Errorf("left are %v", sp)
	}
}
