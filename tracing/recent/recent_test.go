package recent

import (
	"testing"
	"time"

	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/tracing/wait"
)

func at(ms int) time.Time { return time.Unix(1000, 0).Add(time.Duration(ms) * time.Millisecond) }

func accepted(slot paxosgroup.Slot, counter uint64) paxosgroup.SlotEntry {
	return paxosgroup.SlotEntry{Slot: slot, Entry: paxosgroup.Entry{Kind: paxosgroup.KindData, Term: paxosgroup.Ballot{Counter: counter, Replica: 1}, Number: 1, Incarnation: 7}}
}

// seen lists the milliseconds of all moments that were seen.
func seen(c *Commits, slot paxosgroup.Slot) map[string]int {
	found := map[string]int{}
	r, ok := c.Slot(slot)
	for _, m := range Moments() {
		if t, known := r.At(m); ok && known {
			found[m.String()] = int(t.Sub(at(0)).Milliseconds())
		}
	}
	return found
}

func equal(t *testing.T, what string, got, want map[string]int) {
	t.Helper()
	same := len(got) == len(want)
	for k, v := range want {
		same = same && got[k] == v
	}
	if !same {
		t.Errorf("%s: got %v, want %v", what, got, want)
	}
}

func chosen(slot paxosgroup.Slot, counter uint64) *paxosgroup.Delivered {
	return &paxosgroup.Delivered{Slot: slot, Entry: accepted(slot, counter).Entry, Verdict: paxosgroup.Effective}
}

func TestCommits(t *testing.T) {
	c := New(Size)
	c.Begin(2)
	h := entry.Header{Xid: 812, EndLSN: 0x100}
	c.Accepted(accepted(5, 1), at(3), at(4))
	c.Accepted(accepted(5, 1), at(30), at(40)) // once more
	commit := &wait.Commit{Header: h, Committed: at(-5), Received: at(0), Captured: at(1), Confirmed: at(10)}
	if chosen, first := c.Confirmed(5, commit); first {
		t.Errorf("a commit that was not chosen is confirmed, as of %v", chosen)
	}
	c.Chosen(chosen(5, 1), h, at(9))
	c.Chosen(chosen(5, 1), h, at(90)) // the log is read again
	if chosen, first := c.Confirmed(5, commit); !first || !chosen.Equal(at(9)) {
		t.Errorf("chosen at %v", chosen)
	}
	if _, first := c.Confirmed(5, commit); first {
		t.Error("a commit that the server sends again counts twice")
	}
	equal(t, "the leader", seen(c, 5), map[string]int{"committed": -5, "received": 0, "captured": 1, "accepted": 3, "flushed": 4, "chosen": 9, "confirmed": 10})

	c.Accepted(accepted(6, 1), at(3), at(4))
	c.Accepted(accepted(6, 2), at(50), at(60)) // another entry takes the slot
	c.Applied(6, 7, h, at(70))
	equal(t, "a follower", seen(c, 6), map[string]int{"accepted": 50, "flushed": 60, "applied": 70})
	c.Chosen(chosen(7, 2), h, at(20))
	c.Accepted(accepted(7, 2), at(15), at(25))
	c.Accepted(accepted(7, 1), at(35), at(36)) // of a leader that was replaced
	equal(t, "a disk that is slower than the others", seen(c, 7), map[string]int{"accepted": 15, "flushed": 25, "chosen": 20})
	c.Chosen(chosen(2, 1), h, at(1))
	c.Applied(2, 7, h, at(1))
	equal(t, "an entry from before the start", seen(c, 2), nil)

	c.Accepted(accepted(5+Size, 1), at(5), at(6))
	c.Applied(5, 7, h, at(100)) // replay is that far behind
	equal(t, "a slot that was forgotten", seen(c, 5), nil)
	equal(t, "the one in its place", seen(c, 5+Size), map[string]int{"accepted": 5, "flushed": 6})
}

func TestNewest(t *testing.T) {
	c := New(Size)
	for slot, xid := range []uint64{0, 0, 7, 8, 7, 9} {
		if xid != 0 {
			c.Chosen(chosen(paxosgroup.Slot(slot*partSize), 1), entry.Header{Xid: xid}, at(1))
		}
	}
	for xid, want := range map[uint64]paxosgroup.Slot{0: 0, 7: 4 * partSize, 8: 3 * partSize, 10: 0} {
		if got := c.Newest(func(x uint64) bool { return x == xid }); got.Slot != want {
			t.Errorf("transaction %d is in slot %d, want %d", xid, got.Slot, want)
		}
	}
}

func TestForgottenSince(t *testing.T) {
	c := New(partSize)
	for ms := 1; ms <= partSize+30; ms++ {
		c.Chosen(chosen(paxosgroup.Slot(ms), 1), entry.Header{}, at(ms))
		c.Answered(paxosgroup.Slot(ms), at(ms), at(ms), Explanation{})
		if got, want := c.ForgottenSince(at(10)), time.Duration(max(ms-partSize-10, 0))*time.Millisecond; got != want {
			t.Fatalf("after %d commits %v are forgotten, want %v", ms, got, want)
		}
	}
}

// BenchmarkLeader measures the cost of recording a commit in the region that made it.
func BenchmarkLeader(b *testing.B) {
	b.ReportAllocs()
	c, h, now := New(Size), entry.Header{Xid: 812}, time.Now()
	for slot := paxosgroup.Slot(1); b.Loop(); slot++ {
		h.EndLSN = entry.LSN(slot)
		c.Accepted(accepted(slot, 1), now, now)
		c.Chosen(chosen(slot, 1), h, now)
		c.Confirmed(slot, &wait.Commit{Header: h, Committed: now, Received: now, Captured: now, Proposed: now, Confirmed: now})
	}
}

// After a restart the sidecar learns again of commits that were chosen long ago.
func TestCommitFromBeforeTheStartHasNoTimeOfChoice(t *testing.T) {
	c, learned := New(Size), time.Now().Add(time.Second)
	old := entry.Header{Xid: 7, EndLSN: 100, CommitTime: learned.Add(-time.Minute)}
	c.Chosen(chosen(1, 1), old, learned)
	r, _ := c.Slot(1)
	if at, seen := r.At(Chosen); seen || r.Xid != 7 {
		t.Errorf("transaction %d is said to be chosen at %v", r.Xid, at)
	}
}

func TestRestartForgetsEarlierCommits(t *testing.T) {
	c := New(Size)
	since := c.begun.Add(-time.Minute)
	if c.Begin(0); c.ForgottenSince(since) != 0 {
		t.Errorf("with an empty log, %v are forgotten", c.ForgottenSince(since))
	}
	if c.Begin(7); c.ForgottenSince(since) != time.Minute {
		t.Errorf("%v are forgotten, want the minute before the start", c.ForgottenSince(since))
	}
}
