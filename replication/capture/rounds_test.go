package capture

import (
	"testing"
	"testing/synctest"
	"time"

	"quorate/replication/entry"
)

func TestRounds(t *testing.T) {
	// Each batch is confirmed so long after it was proposed; the last one is the subject.
	quick := []time.Duration{time.Millisecond, time.Millisecond}
	busy := make([]time.Duration, 40)
	for i := range busy {
		busy[i] = 9 * time.Millisecond
	}
	busy[0] = time.Millisecond
	far, both := make([]time.Duration, 40), make([]time.Duration, 40)
	for i := range far {
		far[i] = 25*time.Millisecond + time.Duration(i%4)*time.Millisecond
		both[i] = 40 * time.Millisecond
	}
	both[0] = 30 * time.Millisecond
	for _, tc := range []struct {
		name string
		took []time.Duration
		last time.Duration
		want time.Duration // how long more commits are gathered
	}{
		{"nothing is known yet", nil, 9 * time.Millisecond, 0},
		{"confirmations take no longer than they need", quick, 9 * time.Millisecond, 0},
		{"a distant quorum is no reason to wait", far, 25 * time.Millisecond, 0},
		{"busy processors", busy, 9 * time.Millisecond, gatherMax * 8 / 9},
		{"busy processors, and a distant quorum", both, 40 * time.Millisecond, gatherMax / 4},
		{"confirmed meanwhile: nothing is left to wait for", busy, 2 * time.Millisecond, 2 * time.Millisecond},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := &rounds{done: make(chan struct{}, 1)}
				end := entry.LSN(0)
				propose := func(took time.Duration) time.Duration {
					end++
					lsn, began := end, time.Now()
					time.AfterFunc(took, func() { r.confirm(lsn, time.Now()) })
					r.gather(t.Context(), lsn)
					gathered := time.Since(began)
					r.gather(t.Context(), lsn) // the server sent something that is no commit
					if again := time.Since(began); again != gathered {
						t.Errorf("gathered twice for one batch: %v, then %v", gathered, again)
					}
					time.Sleep(took)
					return gathered
				}
				for _, took := range tc.took {
					propose(took)
				}
				if got := propose(tc.last); (got - tc.want).Abs() > tc.want/50 { // the mean approaches what it is of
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
			r.gather(t.Context(), lsn)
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
