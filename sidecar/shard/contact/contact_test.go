package contact

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"quorate/paxosgroup"
	"quorate/tick"
)

// In generated histories of gaps, pauses, late answers and slow replay, no missed commit is older than MissedAge says.
func TestMissedCommitsAreNeverTakenToBeNewer(t *testing.T) {
	for seed := range uint64(300) {
		random := rand.New(rand.NewPCG(seed, 0))
		now := paxosgroup.Instant(time.Hour)
		tracker := NewTracker(func() paxosgroup.Instant { return now })
		log := tracker.Add(Unknown)

		missed := []paxosgroup.Instant{1, 2} // For each slot, this is when it was chosen during a gap, or else 0.
		var applied paxosgroup.Slot
		var answer func()
		status := paxosgroup.Status{LeaderLastKnown: now}
		choose := func(inGap bool) {
			missed = append(missed, 0)
			if inGap {
				missed[len(missed)-1] = now
			}
		}
		check := func() {
			for i, at := range missed[applied:] {
				if got := log.MissedAge(applied); at != 0 && got < now.Sub(at) {
					t.Fatalf("seed %d: slot %d was missed %v ago, and the age is given as %v", seed, int(applied)+i+1, now.Sub(at), got)
				}
			}
		}
		for range 200 {
			switch random.IntN(7) {
			case 0:
				if status.Leader != 0 {
					status = paxosgroup.Status{LeaderLastKnown: now}
				}
			case 1:
				status = paxosgroup.Status{Leader: 1}
			case 2: // The process is paused.
				choose(true)
				now = now.Add(pauseMin + time.Duration(1+random.Int64N(int64(time.Minute))))
				check()
			case 3:
				choose(status.Leader == 0)
			case 4:
				applied += paxosgroup.Slot(random.IntN(len(missed) - int(applied) + 1))
			case 5:
				if answer != nil {
					answer()
					answer = nil
				}
			}
			tracker.noteRunning()
			if log.observe(status) && answer == nil {
				asked, index := now, paxosgroup.Slot(len(missed))
				answer = func() { log.close(asked, index) }
			}
			check()
			now = now.Add(tick.Idle)
			tracker.noteRunning()
		}
	}
}

// group is a Group whose leader a test sets, and whose log has 7 slots.
type group struct {
	status  atomic.Pointer[paxosgroup.Status]
	changed chan struct{}
	refuses atomic.Bool
	asked   atomic.Int32
}

func (g *group) Status() paxosgroup.Status      { return *g.status.Load() }
func (g *group) StatusChanged() <-chan struct{} { return g.changed }

func (g *group) ReadIndex(context.Context) (paxosgroup.Slot, error) {
	if g.asked.Add(1); g.refuses.Load() {
		return 0, errors.New("no quorum")
	}
	return 7, nil
}

func TestFollowAsksOnlyAfterAGap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now().Add(-time.Hour)
		now := func() paxosgroup.Instant { return paxosgroup.Instant(time.Since(start)) }
		tracker, g := NewTracker(now), &group{changed: make(chan struct{})}
		log := tracker.Add(Unknown)
		g.status.Store(&paxosgroup.Status{LeaderLastKnown: now()})
		go tracker.WatchPauses(t.Context())
		go log.Follow(t.Context(), g)
		become := func(st paxosgroup.Status, lasts time.Duration) {
			g.status.Store(&st)
			g.changed <- struct{}{}
			time.Sleep(lasts)
			synctest.Wait()
		}
		expect := func(when string, applied paxosgroup.Slot, want time.Duration) {
			t.Helper()
			if got := log.MissedAge(applied); got < want || got-want > tick.Idle {
				t.Errorf("%s: the age is %v, want %v", when, got, want)
			}
		}

		expect("before the first leader", 7, Unknown)
		become(paxosgroup.Status{Leader: 1}, time.Hour)
		expect("with a backlog from before the start", 6, Unknown)
		expect("in touch", 7, 0)
		if n := g.asked.Load(); n != 1 {
			t.Errorf("a region that stays in touch has asked %d times", n)
		}

		g.refuses.Store(true)
		become(paxosgroup.Status{LeaderLastKnown: now()}, 2*time.Second)
		expect("during an election", 7, 2*time.Second)
		become(paxosgroup.Status{Leader: 2}, 7*time.Second)
		expect("under a leader that no quorum confirms", 7, 9*time.Second)
		g.refuses.Store(false)
		time.Sleep(2 * tick.Idle)
		expect("in touch again", 7, 0)

		log = tracker.Add(time.Second)
		expect("in a new shard", 0, time.Second)
	})
}
