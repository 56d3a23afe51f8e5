package region

import (
	"math/rand/v2"
	"testing"
	"time"
)

// TestSweepFollowsEveryCommit: whenever commits arrive and however long they wait, a sweep follows
// when the last is visible, and then the leader stops looking.
func TestSweepFollowsEveryCommit(t *testing.T) {
	for seed := range uint64(200) {
		random := rand.New(rand.NewPCG(seed, 0))
		var u unreportedSender
		now, arrivals := time.Unix(0, 0), uint64(1)
		step := func(waiting bool) (look, sweep bool) {
			now = now.Add(unreportedEvery)
			return u.plan(now, arrivals, waiting)
		}
		for range 1 + random.IntN(30) {
			arrivals += random.Uint64N(2)
			step(random.IntN(3) == 0)
		}
		arrivals++
		for range 1 + random.IntN(10) {
			step(true)
		}
		swept := false
		for range sweepsApart/unreportedEvery + 2 {
			_, sweep := step(false)
			swept = swept || sweep
		}
		if look, _ := step(false); !swept || look {
			t.Fatalf("seed %d: swept %t, still looks %t", seed, swept, look)
		}
	}
}
