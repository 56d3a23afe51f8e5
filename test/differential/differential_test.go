package differential

import (
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"quorate/test/cluster"
)

var (
	duration = flag.Duration("differential.duration", 0, "begin tries for so long, and go on after a failure with a fresh cluster")
	seeds    = flag.Int("differential.seeds", shortSeeds, "how many seeds to try, unless a duration is given")
	first    = flag.Uint64("differential.seed", 0, "the first seed (default: 1, or a random one if a duration is given)")
	chosen   = flag.String("differential.dimensions", "", "give every try these dimensions, separated by commas (default: the seed chooses)")
	kept     = flag.String("differential.turns", "", "play only the turns with these numbers, separated by commas")
	reducing = flag.Bool("differential.reduce", false, "after a failure, look for fewer turns that fail too")
	kills    = flag.Bool("differential.kills", false, "kill the leader in every fifth try")
	playsIn  = flag.String("differential.database", "", "play every try in the first database, app, or in the one named further (default: the seed chooses)")
	within   = flag.Duration("differential.within", time.Minute, "how long to wait for the followers to become equal")
)

// shortSeeds is the number of seeds in the short form. They have every dimension, and every phase of each concurrent command.
const shortSeeds = 12

// racesEvery is the number of seeds for each round of sessions that run at the same time.
const racesEvery = 8

// TestDifferential checks the property. A failure prints its statements, and the command that repeats it.
func TestDifferential(t *testing.T) {
	cluster.Binaries(t) // The build does not count towards the duration.
	seed := *first
	if seed == 0 && *duration > 0 {
		seed = 1 + rand.Uint64N(1e9)
	}
	seed = max(seed, 1)
	begin, end, totals := seed, time.Now().Add(*duration), newTally()
	more := func() bool {
		if *duration > 0 {
			return time.Now().Before(end)
		}
		return seed-begin < uint64(*seeds)
	}
	for more() && (*duration > 0 || !t.Failed()) {
		var failed *try
		from := seed
		t.Run(fmt.Sprint("from seed ", seed), func(t *testing.T) {
			w := start(t, totals)
			for more() {
				next, err := drawFromFlags(seed)
				if err != nil {
					t.Fatal(err)
				}
				seed++
				if !w.passes(next) {
					failed = &next
					return
				}
			}
			if *kept == "" && w.tries > 0 {
				w.restores()
			}
		})
		if seed == from {
			break // Nothing was tried, and another cluster would not change that.
		}
		if failed != nil && *reducing {
			t.Logf("fewer turns fail too: %s", reduce(t, *failed).command())
		}
	}
	t.Logf("seeds %d to %d:\n%s", begin, seed-1, totals)
	if totals.accepted() == 0 {
		t.Error("no statement was accepted: nothing was tested")
	}
	if whole := begin == 1 && seed > shortSeeds && *chosen == "" && *kept == "" && !*kills; whole && !t.Failed() {
		for _, ph := range phases {
			if totals.reached[ph.String()] == 0 {
				t.Errorf("no try has reached this phase: %s", ph)
			}
		}
	}
}

// passes plays a try, and reports its failure.
func (w *world) passes(drawn try) (passed bool) {
	w.enter(drawn.database)
	p := &player{world: w, try: drawn}
	err := errors.New("the test has ended during the try")
	defer func() { // This also runs after t.Fatal.
		if passed = err == nil; !passed {
			w.tally.fault(drawn, err)
			w.t.Errorf("seed %d (%s): %v\nto repeat it: %s\n%s", drawn.seed, drawn.dimensions, err, drawn.command(), strings.Join(p.transcript, "\n"))
		}
	}()
	if err = p.play(); err == nil && drawn.seed%racesEvery == 0 && *kept == "" {
		p.transcript, err = w.race(drawn.seed)
	}
	return
}

// reductionsMax bounds the search for fewer turns, in which each attempt starts a cluster.
const reductionsMax = 40

// reduce leaves out ever smaller runs of turns for as long as the try still fails.
func reduce(t *testing.T, failing try) try {
	attempts := 0
	for size := (len(failing.turns) + 1) / 2; size > 0; size /= 2 {
		for at := 0; at < len(failing.turns) && size < len(failing.turns) && attempts < reductionsMax; attempts++ {
			fewer := failing.without(at, size)
			if t.Run(fmt.Sprint(len(fewer.turns), " turns"), func(t *testing.T) { start(t, newTally()).passes(fewer) }) {
				at += size
			} else {
				failing = fewer
			}
		}
	}
	return failing
}
