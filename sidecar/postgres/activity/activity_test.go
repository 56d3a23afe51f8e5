package activity

import (
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"quorate/tick"
)

// A loop is slowed only while the server is idle, and runs one period after a change at the latest.
func TestPause(t *testing.T) {
	const period = 100 * time.Millisecond
	synctest.Test(t, func(t *testing.T) {
		var g Gauge
		want := func(when string, want time.Duration) {
			t.Helper()
			before := time.Now()
			pause, cancel := g.Pause(t.Context(), period)
			defer cancel()
			if <-pause.Done(); time.Since(before) != want {
				t.Errorf("%s: a pause of %v, want %v", when, time.Since(before), want)
			}
		}
		want("without evidence", period)
		<-tick.After(tick.Idle)
		g.Unchanged()
		want("idle", tick.Idle)
		time.AfterFunc(period/2, g.Changed)
		want("with a change meanwhile", period/2+period)
		want("after a change", period)
		time.Sleep(busyFor)
		want("when the evidence is old", period)
	})
}

// Under drawn changes and outages of the stream, a query is skipped only where the package allows it.
func TestSkipsOnlyWhatHasNotChanged(t *testing.T) {
	const step = 100 * time.Millisecond
	for seed := range uint64(50) {
		synctest.Test(t, func(t *testing.T) {
			r := rand.New(rand.NewPCG(seed, 0))
			var g Gauge
			var changed, heard, ran, silentTo time.Time
			due, every, skips := g.Due(), 1+r.IntN(20), 0
			for n := range 3000 {
				time.Sleep(step)
				now := time.Now()
				switch {
				case r.IntN(200) == 0:
					g.Changed()
					changed = now
				case r.IntN(400) == 0:
					silentTo = now.Add(10 * time.Second)
				case n%10 == 0 && now.After(silentTo):
					g.Unchanged()
					heard = now
				}
				if n%every != 0 {
					continue
				}
				if due() {
					ran = now
					continue
				}
				skips++
				if ran.Before(changed.Add(3*time.Second)) || now.Sub(heard) >= 1500*time.Millisecond || now.Sub(ran) >= 5*time.Second {
					t.Fatalf("seed %d: skipped %v after a change, %v after the last evidence, and %v after it ran", seed, now.Sub(changed), now.Sub(heard), now.Sub(ran))
				}
			}
			if skips == 0 {
				t.Errorf("seed %d: nothing was skipped", seed)
			}
		})
	}
}
