package capture

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"quorate/replication/entry"
)

func TestRounds(t *testing.T) {
	// Each batch is confirmed so long after it was proposed; the last one is the subject.
	quick := []time.Duration{time.Millisecond, time.Millisecond}
	// after returns a first latency, and then some others again and again.
	after := func(first time.Duration, times int, others ...time.Duration) []time.Duration {
		return append([]time.Duration{first}, slices.Repeat(others, times)...)
	}
	const ms = time.Millisecond
	busy := after(ms, 100, 5*ms, 13*ms, 9*ms, 9*ms)
	for _, tc := range []struct {
		name    string
		took    []time.Duration
		commits uint64 // in each batch
		last    time.Duration
		want    time.Duration // how long more commits are gathered
	}{
		{"nothing is known yet", nil, 100, 9 * ms, 0},
		{"confirmations take no longer than they need", quick, 100, 9 * ms, 0},
		{"a distant quorum is no reason to wait", after(25*ms, 10, 25*ms, 26*ms, 27*ms, 28*ms), 100, 25 * ms, 0},
		{"busy processors", busy, 100, 9 * ms, gatherMax * 8 / 9},
		{"busy processors, and commits that come alone", busy, 1, 9 * ms, 0},
		{"busy processors, and a distant quorum", after(30*ms, 20, 33*ms, 47*ms, 40*ms, 40*ms), 100, 40 * ms, gatherMax / 4},
		{"the quorum has been further away for three seconds", after(ms, 24, 61*ms, 64*ms), 100, 61 * ms, 0},
		{"confirmed meanwhile: nothing is left to wait for", busy, 100, 2 * ms, 2 * ms},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := &rounds{done: make(chan struct{}, 1)}
				end := entry.LSN(0)
				propose := func(took time.Duration) time.Duration {
					end++
					lsn, began := end, time.Now()
					time.AfterFunc(took, func() { r.confirm(lsn, time.Now()) })
					r.gather(t.Context(), lsn, uint64(lsn)*tc.commits)
					gathered := time.Since(began)
					r.gather(t.Context(), lsn, uint64(lsn)*tc.commits) // the server sent something that is no commit
					if again := time.Since(began); again != gathered {
						t.Errorf("gathered twice for one batch: %v, then %v", gathered, again)
					}
					time.Sleep(took)
					return gathered
				}
				for _, took := range tc.took {
					propose(took)
				}
				if got := propose(tc.last); (got - tc.want).Abs() > tc.want/25 { // the mean approaches what it is of
					t.Errorf("gathered for %v, want %v", got, tc.want)
				}
				if r.awaited != 0 || len(r.done) != 0 {
					t.Errorf("somebody is still waited for: %v, %d", r.awaited, len(r.done))
				}
			})
		})
	}
}

// Where one batch soon follows another, it waits for more for a small part of the time that
// a confirmation takes at least. Longer links do not prolong that wait.
func TestDenseRounds(t *testing.T) {
	for _, roundTrip := range []time.Duration{25 * time.Millisecond, 80 * time.Millisecond} {
		testDenseRounds(t, roundTrip)
	}
}

func testDenseRounds(t *testing.T, roundTrip time.Duration) {
	synctest.Test(t, func(t *testing.T) {
		r := &rounds{done: make(chan struct{}, 1)}
		end := entry.LSN(0)
		gathered := func() time.Duration {
			end++
			lsn, began := end, time.Now()
			time.AfterFunc(roundTrip, func() { r.confirm(lsn, time.Now()) })
			r.gather(t.Context(), lsn, uint64(lsn))
			return time.Since(began)
		}
		for _, tc := range []struct{ after, want time.Duration }{
			{0, 0}, {time.Second, 0}, {time.Millisecond, time.Millisecond}, {time.Millisecond / 2, time.Millisecond}, {3 * time.Millisecond, 0},
		} {
			time.Sleep(tc.after)
			if got := gathered(); got != tc.want {
				t.Errorf("with a round trip of %v, %v after the last batch it gathers for %v, want %v", roundTrip, tc.after, got, tc.want)
			}
		}
	})
}
