package paxosgroup

import (
	"math/rand/v2"
	"testing"
	"time"
)

func TestChoicesKeepTheirAge(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	var c choices
	now, at := Instant(1), []Instant{0}
	for s := Slot(1); s <= 100_000; s++ {
		now = now.Add(time.Duration(random.Int64N(int64(time.Millisecond) << random.IntN(16))))
		at = append(at, now)
		if c.add(s, now); len(c) > choicesMax {
			t.Fatalf("%d choices are remembered", len(c))
		}
		prefix := s - 1 - Slot(random.Int64N(int64(s))>>random.IntN(16))
		overdue, age := c.behind(prefix, now)
		switch real := now.Sub(at[prefix+1]); {
		case overdue == 0 && real >= arrearsMin+choiceStep:
			t.Fatalf("a replica lacks a slot for %v, and is not told", real)
		case overdue == 0:
		case overdue <= prefix || now.Sub(at[overdue]) < arrearsMin:
			t.Fatalf("slot %d is overdue after %v, for a replica that has %d", overdue, now.Sub(at[overdue]), prefix)
		case age < real || age > real+real/choicePrecision+choiceStep:
			t.Fatalf("the age is %v, and given as %v", real, age)
		}
	}
}

func TestFollowerOnANarrowLinkKnowsItsArrears(t *testing.T) {
	w := newSlowLink(t, nil)
	w.rate = 100_000
	began := w.now
	for range 1000 {
		w.pass(1, 5000)
	}
	for range 10_000 {
		w.pass(0, 0)
	}
	st := w.rs[2].Status()
	if st.Arrears.Slot <= st.Chosen || st.Arrears.Since < began.Add(-choiceStep) || st.Arrears.Since > began.Add(2*time.Second) {
		t.Errorf("chosen up to %d of %d, which were proposed from %v on: %+v", st.Chosen, w.rs[0].chosen, began, st.Arrears)
	}
	if a := w.rs[1].Status().Arrears; a != (Arrears{}) {
		t.Errorf("the follower that keeps up has %+v", a)
	}
}

func TestOutdatedPrefixGivesNoArrears(t *testing.T) {
	r := Replica{now: Instant(time.Hour)}
	r.choices.add(100, r.now.Add(-time.Minute))
	r.lead.since = r.now.Add(-time.Second)
	formerLeader := &peer{chosen: 1, acked: 100, lastHeard: r.now}
	if overdue, age := r.arrearsOf(formerLeader); overdue != 0 {
		t.Errorf("the leader reports that it has lacked slot %d for %v", overdue, age)
	}
}

func TestOvertakenHeartbeatLeavesTheArrears(t *testing.T) {
	r := Replica{now: Instant(time.Hour)}
	leader := Ballot{Counter: 1, Replica: 2}
	r.noteArrears(Message{Ballot: leader, SentAt: Instant(time.Minute), Overdue: 7, Lacks: 50 * time.Second})
	r.noteArrears(Message{Ballot: leader, SentAt: Instant(12 * time.Second), Overdue: 7, Lacks: 2 * time.Second})
	if age := r.now.Sub(r.arrears.Since); age != 50*time.Second {
		t.Errorf("the oldest missing slot is %v old", age)
	}
}

func TestReplicasKnowSinceWhenTheyHaveNoLeader(t *testing.T) {
	w := newSlowLink(t, nil)
	for range 5000 {
		w.pass(0, 0)
	}
	cut := w.now
	for _, r := range w.rs {
		if at := r.Status().LeaderLastKnown; at != 0 {
			t.Errorf("replica %d of an idle group knows no leader since %v", r.ID(), at)
		}
		for now := cut; now < cut.Add(time.Minute); now = now.Add(10 * time.Millisecond) {
			r.Tick(now) // and no message arrives
		}
		if at := r.Status().LeaderLastKnown; at > cut || at < cut.Add(-time.Second) {
			t.Errorf("replica %d was cut off at %v, and knows no leader since %v", r.ID(), cut, at)
		}
	}
}
