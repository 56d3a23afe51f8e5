package localserver

import (
	"math"
	"sync/atomic"
	"testing"
	"time"

	"quorate/sidecar/gateway/routing"
)

// A region does not begin to open hundreds of sessions at the same time.
func TestLeaderClientsAreAskedInTurn(t *testing.T) {
	const sessions = 100
	for _, atOnce := range []int{7, math.MaxInt32} {
		var asked, most atomic.Int32
		all := leaderClients{all: map[*leaderClient]bool{}, moving: map[string]*moving{}}
		for range sessions {
			all.add(func(_ routing.Notice, done func()) {
				if n := asked.Add(1); n > most.Load() {
					most.Store(n)
				}
				time.AfterFunc(time.Millisecond, func() {
					asked.Add(-1)
					done()
				})
			}, routing.Place{}, 0)
		}
		answers, of := all.ask(t.Context(), routing.Notice{Step: routing.StepPrepare}, atOnce, time.Minute, func(routing.Place) bool { return true })
		if answers != sessions || of != sessions {
			t.Errorf("%d at once: %d of %d have answered", atOnce, answers, of)
		}
		if int(most.Load()) > atOnce {
			t.Errorf("%d at once: %d were busy", atOnce, most.Load())
		}
	}
}

// A session that begins while the others are being moved is moved too.
func TestLeaderClientThatComesLate(t *testing.T) {
	all := leaderClients{all: map[*leaderClient]bool{}, moving: map[string]*moving{}}
	all.setMoving(routing.MainShard, &moving{notice: routing.Notice{Step: routing.StepHold, To: "r2"}, concerned: func(routing.Place) bool { return true }})
	var told []routing.Notice
	one := func(n routing.Notice, _ func()) { told = append(told, n) }
	all.add(one, routing.Place{}, 0)
	all.setMoving(routing.MainShard, nil)
	all.add(one, routing.Place{}, 0)
	if len(told) != 1 || told[0].To != "r2" {
		t.Errorf("told %+v", told)
	}
}
