package shard

import (
	"slices"
	"testing"
	"time"

	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/sidecar/host/config"
	"quorate/sidecar/shard/shardlog"
)

// fullSpace returns that of a log with the slots 101 to 1000, of one byte each, whose disk is nearly full.
func fullSpace() *Space {
	return &Space{cfg: &config.Config{Log: config.Log{KeepBytes: 400, MaxBytes: 5000}}, disk: Disk{
		Bytes: func() int64 { return 900 },
		CutTo: func(left int64) paxosgroup.Slot { return paxosgroup.Slot(1000 - left) },
		Kept:  func(after paxosgroup.Slot) int64 { return 1000 - int64(after) },
		Free:  func() (free, disk int64) { return 100, 1000 },
		Room:  func() (full, low bool) { return false, true },
	}}
}

func TestSpaceWeighsTheHoldsInTheWay(t *testing.T) {
	sp, begin := fullSpace(), time.Now()
	sp.noteChosen(500, begin)
	sp.noteChosen(1000, begin.Add(time.Minute))
	holds := shardlog.List{{Name: "behind", After: 600}, {Name: "nearly current", After: 700}, {Name: "never heard of"}}
	got := sp.weigh(holds, 100, 1000, begin.Add(3*time.Minute))
	want := shardlog.List{{Name: "never heard of", After: 100, Bytes: 900, Age: 3 * time.Minute}, {Name: "behind", After: 600, Bytes: 400, Age: 2 * time.Minute}}
	if !slices.Equal(got.Holds, want) || got.Budget.Bytes != 800 {
		t.Errorf("got %+v, want the holds %+v and a budget of four fifths of the disk", got, want)
	}
}

func TestSpaceWaitsForADatabaseThatGoesOn(t *testing.T) {
	sp, now := fullSpace(), time.Now()
	started := now
	for _, step := range []struct {
		what            string
		after           time.Duration
		durable         paxosgroup.Slot
		connected, want bool
	}{
		{"the sidecar has just started", time.Second, 0, false, false},
		{"the database applies entries", stuckFor, 200, true, false},
		{"it pauses", stuckFor / 2, 200, true, false},
		{"the pause lasts", stuckFor / 2, 200, true, true},
		{"it goes on", time.Second, 201, true, false},
		{"its server restarts", stuckFor / 2, 201, false, false},
		{"its server stays away", stuckFor / 2, 201, false, true},
	} {
		now = now.Add(step.after)
		if got := sp.stuck(replayState{at: reach{durable: step.durable}, started: started, connected: step.connected}, now); got != step.want {
			t.Errorf("%s: stuck is %t", step.what, got)
		}
	}
}

func TestPiecesOfACommitAreNotDisowned(t *testing.T) {
	var s Shard
	term := paxosgroup.Ballot{Counter: 1, Replica: 1}
	for attempt, pieces := range map[uint64]int{1: 5, 2: 3, 3: 1} {
		for range pieces {
			s.view.sending.add(&entry.Payload{Attempt: attempt, Header: entry.Header{Xid: 100 + attempt}, Body: make([]byte, 10)}, term)
		}
	}
	s.ConcludePieces(1)
	if largest := s.view.sending.disown(); largest == nil || largest.xid != 102 || largest.bytes != 30 {
		t.Errorf("the largest transaction that is running is %+v", largest)
	}
	if s.TermOfPieces(1) != term || !s.ConcludePieces(2).IsZero() || !s.TermOfPieces(3).IsZero() {
		t.Errorf("%+v are left, want only the one that commits", s.view.sending.attempts)
	}
}
