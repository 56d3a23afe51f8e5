package paxosgroup

import (
	"slices"
	"testing"
	"time"

	"quorate/test/skip"
)

// busy suspends every process repeatedly, as on a machine with fewer processors than
// processes, and makes flushes slow.
func (f *flock) busy(pauseMax, flushMax time.Duration) {
	f.flushMax = flushMax
	for _, p := range f.procs {
		var again func()
		again = func() {
			p.pausedUntil = max(p.pausedUntil, f.now+time.Duration(f.rng.Int64N(int64(pauseMax))))
			f.after(pauseMax/2+time.Duration(f.rng.Int64N(int64(2*pauseMax))), again)
		}
		again()
	}
}

// TestNoElectionStorms: even with timeouts that are short compared with the machine's
// delays, a leader stays, and a lost one is replaced after few elections.
func TestNoElectionStorms(t *testing.T) {
	skip.Unless(t, skip.Generated)
	for _, tc := range []struct {
		name            string
		pauses, flushes time.Duration
	}{
		{"pauses", 400 * time.Millisecond, time.Millisecond},
		{"slow disks", 10 * time.Millisecond, 400 * time.Millisecond},
		{"both", 300 * time.Millisecond, 200 * time.Millisecond},
	} {
		t.Run(tc.name, func(t *testing.T) {
			var took []time.Duration
			stayed, left, ballots := 0, 0, uint64(0)
			for seed := uint64(1); seed <= 20; seed++ {
				f := newFlock(t, seed, 5, 1, true, func(c *Config) { c.PreferredRegion = "r1" })
				f.delay = f.wide
				f.busy(tc.pauses, tc.flushes)
				for range 5 {
					if !f.run(30*time.Second, f.led) {
						t.Fatalf("seed %d: no leader", seed)
					}
					f.run(5*time.Second, nil)
					terms := f.tenures[0]
					f.run(20*time.Second, nil)
					if f.tenures[0] == terms {
						stayed++
					} else {
						left++
					}
					if !f.run(30*time.Second, f.led) {
						t.Fatalf("seed %d: no leader", seed)
					}
					lost := f.leader(0)
					before := lost.members[0].core.ballot.Counter
					f.crash(lost)
					begun := f.now
					if !f.run(30*time.Second, f.led) {
						t.Fatalf("seed %d: no leader after one was lost", seed)
					}
					took = append(took, f.now-begun)
					ballots += f.leader(0).members[0].core.ballot.Counter - before
					f.start(lost)
				}
			}
			slices.Sort(took)
			n := len(took)
			each := float64(ballots) / float64(n)
			t.Logf("%d leaders stayed for 20 s, %d did not; lost ones were replaced after %.2f ballots, median %v, worst %v",
				stayed, left, each, took[n/2].Round(time.Millisecond), took[n-1].Round(time.Millisecond))
			if left > 0 || each > 1.25 {
				t.Errorf("%d leaders of %d did not stay, %.2f ballots to replace one that was lost", left, stayed+left, each)
			}
		})
	}
}

// TestQuorumThatComesBackElectsAtOnce: candidates that had no quorum for a long time do
// not wait longer than others afterwards.
func TestQuorumThatComesBackElectsAtOnce(t *testing.T) {
	var worst time.Duration
	for seed := uint64(1); seed <= 20; seed++ {
		f := newFlock(t, seed, 5, 1, true, func(c *Config) { c.PreferredRegion = "r1" })
		f.delay = f.wide
		if !f.run(20*time.Second, f.led) {
			t.Fatalf("seed %d: no leader", seed)
		}
		for id := ReplicaID(1); id <= 3; id++ {
			f.isolate(id, true)
		}
		f.run(30*time.Second+time.Duration(f.rng.Int64N(int64(time.Second))), nil)
		clear(f.cut)
		begun := f.now
		if !f.run(30*time.Second, f.led) {
			t.Fatalf("seed %d: no leader", seed)
		}
		worst = max(worst, f.now-begun)
	}
	t.Logf("a leader within %v", worst)
	if worst > 2*time.Second {
		t.Errorf("it took %v to have a leader again", worst)
	}
}
