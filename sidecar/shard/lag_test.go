package shard

import (
	"testing"
	"time"

	"quorate/paxosgroup"
)

func TestLagWithoutALeader(t *testing.T) {
	const lease, now = 1500 * time.Millisecond, paxosgroup.Instant(time.Hour)
	for _, tc := range []struct {
		name        string
		lastKnown   paxosgroup.Instant
		lease, want time.Duration
	}{
		{"a leader is known, however idle", 0, lease, 0},
		{"an ordinary election", now.Add(-2 * time.Second), lease, 0},
		{"an election after a long lease", now.Add(-12 * time.Second), 10 * time.Second, 0},
		{"a start with a short lease", now.Add(-2 * time.Second), 300 * time.Millisecond, 0},
		{"cut off", now.Add(-time.Minute), lease, time.Minute},
	} {
		if got := leaderlessLag(paxosgroup.Status{LeaderLastKnown: tc.lastKnown}, now, tc.lease); got != tc.want {
			t.Errorf("%s: the lag is %v, want %v", tc.name, got, tc.want)
		}
	}
}

func TestElecting(t *testing.T) {
	const lease, now = 1500 * time.Millisecond, paxosgroup.Instant(time.Hour)
	for _, tc := range []struct {
		name      string
		lastKnown paxosgroup.Instant
		uptime    time.Duration
		want      bool
	}{
		{"a leader is known", 0, time.Hour, false},
		{"an ordinary election", now.Add(-2 * time.Second), time.Hour, true},
		{"cut off", now.Add(-4 * time.Second), time.Hour, false},
		{"no leader since the start", now.Add(-2 * time.Second), 2 * time.Second, false},
	} {
		if got := electing(paxosgroup.Status{LeaderLastKnown: tc.lastKnown}, now, tc.uptime, lease); got != tc.want {
			t.Errorf("%s: got %v", tc.name, got)
		}
	}
	for _, tc := range []struct {
		name         string
		since, until paxosgroup.Instant
		want         bool
	}{
		{"a new leader awaits its first grants", now.Add(-100 * time.Millisecond), 0, true},
		{"a new leader has its lease", now.Add(-100 * time.Millisecond), now.Add(time.Second), false},
		{"a leader has lost its quorum", now.Add(-2 * time.Second), 0, false},
	} {
		if got := electing(paxosgroup.Status{Role: paxosgroup.Leader, LeadsSince: tc.since, LeaseUntil: tc.until}, now, time.Hour, lease); got != tc.want {
			t.Errorf("%s: got %v", tc.name, got)
		}
	}
}

func TestCaughtUpBesideWriters(t *testing.T) {
	var chosen slotTimes
	start := time.Now()
	chosen.add(10, start)
	for waited, want := range map[time.Duration]bool{20 * time.Millisecond: true, 5 * time.Second: true, 6 * time.Second: false} {
		if got := new(logView).caughtUp(9, chosen.lag(9, 10, start.Add(waited))); got != want {
			t.Errorf("an entry has waited for %v: caught up is %v", waited, got)
		}
	}
}

func TestBacklogOfUnknownAgeIsNotCaughtUp(t *testing.T) {
	view := logView{undated: 10}
	for applied, want := range map[paxosgroup.Slot]bool{9: false, 10: true, 11: true} {
		if got := view.caughtUp(applied, time.Second); got != want {
			t.Errorf("the log had 10 slots at the start, and %d are applied: caught up is %v", applied, got)
		}
	}
}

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
