package tick

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// Loops that begin at drawn moments, and work for drawn times, wake together and never wait longer than their periods.
func TestLoopsWakeTogether(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const lasts = time.Minute
		// The moments count from the start of the process, on the real clock. Beginning at a multiple of every
		// period makes the test the same in each run. It ends between two moments.
		<-After(12 * Idle)
		ctx, cancel := context.WithTimeout(t.Context(), lasts+Idle/2)
		defer cancel()
		var mu sync.Mutex
		moments := map[time.Time]bool{}
		var loops sync.WaitGroup
		for seed := range uint64(50) {
			loops.Go(func() {
				r := rand.New(rand.NewPCG(seed, 0))
				period := Idle * time.Duration(1+r.IntN(4))
				for Sleep(ctx, time.Duration(r.Int64N(int64(period)))) == nil {
					before := time.Now()
					if Wait(ctx, period) != nil {
						return
					}
					if waited := time.Since(before); waited <= 0 || waited > period {
						t.Errorf("waited %v for a period of %v", waited, period)
					}
					mu.Lock()
					moments[time.Now()] = true
					mu.Unlock()
				}
			})
		}
		loops.Wait()
		if len(moments) != int(lasts/Idle) {
			t.Errorf("the loops woke at %d moments, want %d", len(moments), lasts/Idle)
		}
	})
}

func TestWaitIdle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const period = Idle / 5
		for eventAfter, want := range map[time.Duration]time.Duration{period / 2: period, 2*period + 1: 3 * period, 2 * Idle: Idle} {
			<-After(Idle)
			event, before := make(chan struct{}), time.Now()
			timer := time.AfterFunc(eventAfter, func() { close(event) })
			if err := WaitIdle(t.Context(), period, event); err != nil || time.Since(before) != want {
				t.Errorf("with an event after %v it waited %v, want %v: %v", eventAfter, time.Since(before), want, err)
			}
			timer.Stop()
		}
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		if err := WaitIdle(ctx, period, nil); !errors.Is(err, context.Canceled) {
			t.Errorf("after the end of its context: %v", err)
		}
	})
}
