package pacing

import (
	"math/rand/v2"
	"strings"
	"testing"
	"time"
)

func TestCatchUp(t *testing.T) {
	const s, waiting, age = time.Second, 1000, 2 * time.Second
	type batch struct {
		entries uint64 // 0: replay stands still
		took    time.Duration
	}
	for _, tc := range []struct {
		name    string
		batches []batch
		since   time.Duration // the last one
		want    time.Duration
	}{
		{"nothing is known", nil, s, age},
		{"short batches cost more than their entries", []batch{{5, s / 10}, {5, s / 10}}, s, age},
		{"two slow batches", []batch{{10, s}, {20, s}}, 0, 50 * s},
		{"one slow batch may have had one slow transaction", []batch{{10, s}}, 0, age},
		{"the next batch is slow too", []batch{{10, s}}, slowBatch, 100 * s},
		{"a long transaction among quick ones", []batch{{10_000, s}, {10, 30 * s}}, s, age},
		{"long transactions by themselves", []batch{{1, 9 * s}, {2, 9 * s}}, s, age},
		{"replay is quick again", []batch{{10, s}, {10, s}, {10, s / 100}}, s, age},
		{"a standstill", []batch{{10, s}, {}, {10, 60 * s}}, s, age},
		{"slow batches after a standstill", []batch{{}, {10, 60 * s}, {10, s}, {10, s}}, 0, 100 * s},
	} {
		var c CatchUp
		for _, b := range tc.batches {
			if b.entries == 0 {
				c.Interrupt()
			} else {
				c.Applied(start, b.entries, b.took)
			}
		}
		if got := c.Lag(start.Add(tc.since), waiting, age); got != tc.want {
			t.Errorf("%s: %v, want %v", tc.name, got, tc.want)
		}
		if got := c.Lag(start.Add(time.Hour), waiting, time.Millisecond); got != time.Millisecond {
			t.Errorf("%s: a burst an hour later has a lag of %v", tc.name, got)
		}
	}
}

// A few entries behind a schema change are slow. That says little about the hundred that a link delivers next.
func TestARunningBatchCountsWithItsSize(t *testing.T) {
	const waiting, age = 100, time.Second
	var c CatchUp
	c.Applied(start, 5, time.Second)
	for running, want := range map[uint64]time.Duration{waiting: age, 10: 10 * time.Second, 2: 20 * time.Second} {
		c.Begin(start.Add(time.Minute), running)
		if got := c.Lag(start.Add(time.Minute+time.Second), waiting, age); got != want {
			t.Errorf("a second into a batch of %d entries the lag is %v, want %v", running, got, want)
		}
	}
}

// burst simulates a minute in which clients commit a number of entries each second, and replay needs cost for each. It
// returns the most work that replay ever had left, and whether commits were delayed.
func burst(clients, perSecond int, cost, limit time.Duration) (most time.Duration, delayed bool) {
	const step = 10 * time.Millisecond
	var (
		pacer            = New(Rules{})
		catchUp          CatchUp
		waiting          []time.Time // when each entry was chosen
		batch            int
		begun, confirmed time.Time
		owed             float64
	)
	for now := start; now.Before(start.Add(time.Minute)); now = now.Add(step) {
		if batch > 0 && now.Sub(begun) >= time.Duration(batch)*cost {
			pacer.End(now, batch, len(waiting) > batch, 0)
			catchUp.Applied(now, uint64(batch), now.Sub(begun))
			waiting, batch = waiting[batch:], 0
		}
		var delay time.Duration
		if len(waiting) > 0 {
			delay = Delay(catchUp.Lag(now, uint64(len(waiting)), now.Sub(waiting[0])), limit)
		}
		delayed = delayed || delay > 0
		if owed = min(owed+float64(perSecond)*step.Seconds(), float64(clients)); now.Sub(confirmed) >= delay {
			for confirmed = now; owed >= 1; owed-- {
				waiting = append(waiting, now)
			}
		}
		if batch == 0 {
			batch, begun = min(len(waiting), pacer.Entries()), now
			pacer.Begin(now, 0)
		}
		most = max(most, time.Duration(len(waiting))*cost-now.Sub(begun))
	}
	return most, delayed
}

// Writers that are up to ten times as fast as replay leave it at most twice the limit to do. Slower ones are never delayed.
func TestBurstsAtRandom(t *testing.T) {
	const limit = 10 * time.Second
	r := rand.New(rand.NewPCG(1, 0))
	for range 40 {
		replayed := 20 + r.IntN(300) // entries in a second
		cost, clients := time.Second/time.Duration(replayed), replayed*3/4
		faster, slower := replayed+r.IntN(9*replayed), 1+r.IntN(replayed*9/10)
		if most, _ := burst(clients, faster, cost, limit); most > 2*limit {
			t.Errorf("%d commits a second, of which replay applies %d, leave it %v of work", faster, replayed, most)
		}
		if _, delayed := burst(clients, slower, cost, limit); delayed {
			t.Errorf("%d commits a second are delayed, although replay can apply %d", slower, replayed)
		}
	}
}

func TestAdvice(t *testing.T) {
	for want, causes := range map[string]Causes{
		"replay is 12s behind; ": {Table: "public.t", TablePart: 0.4, DiskPart: 0.4},
		"replay is 12s behind, and table public.t takes 90 % of its time; psql":            {Table: "public.t", TablePart: 0.9, DiskPart: 0.1},
		"replay is 12s behind, and waits for reads from its disk for 80 % of its time; io": {Table: "public.t", TablePart: 0.9, DiskPart: 0.8},
	} {
		if text, fix := Advice(12300*time.Millisecond, causes); !strings.HasPrefix(text+"; "+fix, want) {
			t.Errorf("%+v: %s; %s", causes, text, fix)
		}
	}
}
