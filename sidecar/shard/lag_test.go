package shard

import (
	"testing"
	"testing/synctest"
	"time"

	"quorate/paxosgroup"
	"quorate/replication/replay"
	"quorate/sidecar/status/admin"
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

// TestPacerLag: the leader delays its writers by the slowest of the databases that make
// a majority with its own. Databases whose replay makes no progress do not count.
func TestPacerLag(t *testing.T) {
	const s = time.Second
	for _, tc := range []struct {
		name   string
		others []time.Duration // by which each is behind; negative: and stands still
		want   time.Duration
	}{
		{"one region", nil, 0},
		{"all keep up", []time.Duration{0, 0, 0, 0}, 0},
		{"two are slow, and two make a majority", []time.Duration{9 * s, 0, 8 * s, 0}, 0},
		{"three are slow", []time.Duration{9 * s, 7 * s, 8 * s, 0}, 7 * s},
		{"two are away, one is slow", []time.Duration{-90 * s, 7 * s, -80 * s, 0}, 7 * s},
		{"the only one that gets on keeps up", []time.Duration{-90 * s, -7 * s, -80 * s, 0}, 0},
		{"none gets on", []time.Duration{-9 * s, -7 * s}, 0},
	} {
		t.Run(tc.name, func(t *testing.T) {
			const chosen = 10_000
			st := paxosgroup.Status{Membership: paxosgroup.Membership{Members: []paxosgroup.Member{{ID: 1, Kind: paxosgroup.Voter}}}}
			for i := range tc.others {
				id := paxosgroup.ReplicaID(i + 2)
				st.Membership.Members = append(st.Membership.Members, paxosgroup.Member{ID: id, Kind: paxosgroup.Voter})
				st.Peers = append(st.Peers, paxosgroup.PeerStatus{ID: id})
			}
			var p pacer
			var got time.Duration
			for now := range 10 { // seconds, in each of which a slot is chosen
				for i, lag := range tc.others {
					if lag < 0 {
						st.Peers[i].Applied = chosen - paxosgroup.Slot(-lag/s)
						continue
					}
					st.Peers[i].Applied = chosen + paxosgroup.Slot(now) - paxosgroup.Slot(lag/s)
				}
				got = p.lag(st, nil, time.Unix(int64(now), 0), func(applied paxosgroup.Slot) time.Duration {
					return time.Duration(chosen+paxosgroup.Slot(now)-applied) * s
				})
			}
			if got != tc.want {
				t.Errorf("the lag that counts is %v, want %v", got, tc.want)
			}
		})
	}
}

// TestPacerLagOfRestartedSidecars: regions whose sidecars are restarted one after the other
// do not slow writers down. Each reports slot 0 until it knows how far its database is.
func TestPacerLagOfRestartedSidecars(t *testing.T) {
	st := paxosgroup.Status{Membership: paxosgroup.Membership{Members: []paxosgroup.Member{{ID: 1, Kind: paxosgroup.Voter}, {ID: 2, Kind: paxosgroup.Voter}, {ID: 3, Kind: paxosgroup.Voter}}}}
	st.Peers = []paxosgroup.PeerStatus{{ID: 2}, {ID: 3}}
	var p pacer
	for now, applied := range [][2]paxosgroup.Slot{{100, 100}, {101, 101}, {0, 102}, {0, 0}, {104, 0}, {105, 105}} {
		st.Peers[0].Applied, st.Peers[1].Applied = applied[0], applied[1]
		got := p.lag(st, nil, time.Unix(int64(now), 0), func(applied paxosgroup.Slot) time.Duration {
			return time.Duration(100+paxosgroup.Slot(now)-applied) * time.Second
		})
		if got != 0 {
			t.Errorf("after %d s, with %v applied, writers wait for a database that is %v behind", now, applied, got)
		}
	}
}

// A lock that is soon released is no matter for operators.
func TestHeldUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const limit = 10 * time.Second
		b := &replay.Blocker{PID: 4711, User: "app", Application: "report", State: "active", Since: time.Now().Add(-limit / 2)}
		for _, short := range []*replay.Blocker{nil, b} {
			if text, _ := heldUp(short, limit); text != "" {
				t.Errorf("%+v: %s", short, text)
			}
		}
		b.Since = time.Now().Add(-12 * time.Second)
		if text, fix := heldUp(b, limit); text != `replay has waited 12s for a lock of session 4711 of user app (application "report", active)` || fix != "SELECT pg_terminate_backend(4711);" {
			t.Errorf("%s: %s", text, fix)
		}
	})
}

// Writers pay neither for a standstill of replay nor for the lag that it leaves, unless replay
// fails to make up for it.
func TestPacerLagOfStandstill(t *testing.T) {
	const stands, limit = 60, 10 * time.Second
	for _, tc := range []struct {
		name   string
		rate   paxosgroup.Slot // applied in a second afterwards, in which one is chosen
		slowed bool
	}{{"catches up", 2, false}, {"only keeps pace", 1, true}} {
		t.Run(tc.name, func(t *testing.T) {
			st := paxosgroup.Status{Membership: paxosgroup.Membership{Members: []paxosgroup.Member{{ID: 1, Kind: paxosgroup.Voter}, {ID: 2, Kind: paxosgroup.Voter}}}}
			st.Peers = []paxosgroup.PeerStatus{{ID: 2, Applied: 100}}
			var p pacer
			slowed := false
			for now := range paxosgroup.Slot(4 * stands) {
				if now >= stands {
					st.Peers[0].Applied = min(st.Peers[0].Applied+tc.rate, 100+now)
				}
				others := followers{{ReplicaID: 2, Reachable: true, State: admin.StateFollowing, StandsStill: now > 2 && now < stands}}
				lag := p.lag(st, others, time.Unix(int64(now), 0), func(applied paxosgroup.Slot) time.Duration { return time.Duration(100+now-applied) * time.Second })
				if lag > limit && now <= stands {
					t.Fatalf("after %d s of standstill the lag that counts is %v", now, lag)
				}
				slowed = slowed || lag > limit
			}
			if slowed != tc.slowed {
				t.Errorf("writers were slowed: %v", slowed)
			}
		})
	}
}

// Writers are ten times as fast as replay. They are slowed for the work that is left, long before a commit is that old.
func TestPacerLagOfBurst(t *testing.T) {
	const first, written, replayed = 100, 200, 20
	st := paxosgroup.Status{Membership: paxosgroup.Membership{Members: []paxosgroup.Member{{ID: 1, Kind: paxosgroup.Voter}, {ID: 2, Kind: paxosgroup.Voter}}}}
	var p pacer
	var lag time.Duration
	for now := range paxosgroup.Slot(3) {
		st.Chosen, st.Peers = first+written*now, []paxosgroup.PeerStatus{{ID: 2, Applied: first + replayed*now}}
		lag = p.lag(st, nil, time.Unix(int64(now), 0), func(applied paxosgroup.Slot) time.Duration {
			return time.Duration(st.Chosen-applied) * time.Second / written
		})
	}
	if lag != 18*time.Second {
		t.Errorf("the lag that counts is %v", lag)
	}
}
