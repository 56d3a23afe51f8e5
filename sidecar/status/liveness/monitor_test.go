package liveness

import (
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"
)

var seeds = flag.Uint64("liveness.seeds", 40, "play each kind of history with so many seeds")

const never = 1000 * time.Hour

// region is a Monitor with a model of its machine: an attempt begins when a proof is due, and takes its time.
type region struct {
	*Monitor
	takes   [Proofs]time.Duration // an attempt
	loaded  [Proofs]time.Duration // more, while the region leads
	excuse  [Proofs]Evidence      // during an attempt
	spent   [Proofs]time.Duration // on the present attempt
	stretch [Proofs]float64       // of the present attempt
}

// world is a cluster. The expectations of the histories are in shares of timeout, and do not use Limits.
type world struct {
	rng     *rand.Rand
	timeout time.Duration
	tick    time.Duration
	regions []*region
	leader  int
	changes int
}

func newWorld(seed uint64) *world {
	w := &world{rng: rand.New(rand.NewPCG(seed, 0))}
	w.timeout = []time.Duration{6 * time.Second, 15 * time.Second, 15 * time.Second, 45 * time.Second}[w.rng.IntN(4)]
	limits := LimitsOf(w.timeout)
	w.tick = limits.Tick
	for range 2 + w.rng.IntN(4) {
		w.regions = append(w.regions, &region{Monitor: New(limits)})
	}
	w.leader = w.rng.IntN(len(w.regions))
	w.run(w.timeouts(0, 2))
	return w
}

// timeouts draws a duration between two multiples of the timeout.
func (w *world) timeouts(low, high float64) time.Duration {
	return time.Duration((low + w.rng.Float64()*(high-low)) * float64(w.timeout))
}

func (w *world) anyProof() Proof { return Proof(w.rng.IntN(int(Proofs))) }

func (w *world) follower() *region {
	return w.regions[(w.leader+1+w.rng.IntN(len(w.regions)-1))%len(w.regions)]
}

func (w *world) evidence(r *region, p Proof, leads bool) Evidence {
	if r.spent[p] == 0 {
		if r.Age(p) < r.limits.Interval {
			return None
		}
		r.stretch[p] = 0.85 + 0.3*w.rng.Float64()
	}
	takes := r.takes[p]
	if leads {
		takes += r.loaded[p]
	}
	if r.spent[p] += w.tick; float64(r.spent[p]) >= float64(takes)*r.stretch[p] {
		r.spent[p] = 0
		return Passed
	}
	if r.excuse[p] == Advanced && r.spent[p]/w.tick%8 != 0 { // a fragment now and then
		return None
	}
	return r.excuse[p]
}

// others returns the other regions and their states, in any order.
func (w *world) others(than int) (numbers []int, states []State) {
	for _, i := range w.rng.Perm(len(w.regions)) {
		if i != than {
			numbers, states = append(numbers, i), append(states, w.regions[i].State())
		}
	}
	return numbers, states
}

func (w *world) step() {
	for i, r := range w.regions {
		var evidence [Proofs]Evidence
		for p := range Proofs {
			evidence[p] = w.evidence(r, p, i == w.leader)
		}
		r.Observe(w.tick, evidence)
	}
	numbers, states := w.others(w.leader)
	if successor, givesWay := w.regions[w.leader].Decide(true, states); givesWay {
		w.leader = numbers[successor]
		w.changes++
	}
}

func (w *world) run(d time.Duration) {
	for ; d > 0; d -= w.tick {
		w.step()
	}
}

// hang stalls the leader until another region leads, which must happen within a time.
func (w *world) hang(within time.Duration) error {
	old, p := w.leader, w.anyProof()
	w.regions[old].takes[p] = never
	for waited := time.Duration(0); w.leader == old; waited += w.tick {
		if waited > within {
			return fmt.Errorf("the leader has lacked its %v for %v, and leads on", p, waited)
		}
		w.step()
	}
	if state := w.regions[old].State(); !state.Stalled() || (state == LogStalled) != (p == LogDisk) {
		return fmt.Errorf("a region that lacks its %v says %q", p, state)
	}
	w.regions[old].takes[p] = 0
	return nil
}

func (w *world) wantChanges(most int) error {
	if w.changes > most {
		return fmt.Errorf("leadership has moved %d times among %d regions", w.changes, len(w.regions))
	}
	return nil
}

// promptly leaves a quarter of the timeout for the election and the promotion.
func (w *world) promptly() time.Duration { return w.timeout * 3 / 4 }

var histories = map[string]func(w *world) error{
	"busy is not dead": func(w *world) error {
		for range 6 {
			r, p := w.regions[w.leader], w.anyProof()
			switch w.rng.IntN(3) {
			case 0:
				r.takes[p], r.excuse[p] = never, []Evidence{Busy, Suspended, Advanced, Needless}[w.rng.IntN(4)]
				w.run(w.timeouts(1, 10))
			case 1:
				r.takes[p] = w.timeouts(0, 0.35)
				w.run(w.timeouts(1, 3))
			case 2: // the sidecar was paused
				r.Observe(w.timeouts(1, 100), [Proofs]Evidence{})
				if r.State().Stalled() {
					return errors.New("a pause of the sidecar counts as a stall")
				}
			}
			r.takes[p], r.excuse[p] = 0, None
			w.run(w.timeouts(0.3, 1))
		}
		return w.wantChanges(0)
	},
	"an excuse for one proof is none for another": func(w *world) error {
		r, busy := w.regions[w.leader], w.anyProof()
		r.takes[busy], r.excuse[busy] = never, Busy
		r.takes[(busy+1)%Proofs] = never
		if w.run(w.promptly()); w.changes == 0 {
			return fmt.Errorf("the leader stays, because it is busy with its %v", busy)
		}
		return nil
	},
	"signs of work now and then only delay the end": func(w *world) error {
		r, p := w.regions[w.leader], w.anyProof()
		r.takes[p] = never
		for range 8 {
			r.excuse[p] = []Evidence{Busy, Suspended}[w.rng.IntN(2)]
			w.run(w.tick)
			r.excuse[p] = None
			w.run(w.timeout / 8)
		}
		if w.changes == 0 {
			return fmt.Errorf("the leader stays without its %v", p)
		}
		return nil
	},
	"a leader that hangs gives way to the steady region": func(w *world) error {
		steady := w.follower()
		for i, r := range w.regions {
			if r != steady && i != w.leader {
				r.takes[w.anyProof()] = w.timeouts(0.4, 5)
			}
		}
		w.run(w.timeouts(0.5, 3))
		if err := w.hang(w.promptly()); err != nil {
			return err
		}
		if r := w.regions[w.leader]; r != steady {
			return fmt.Errorf("a region leads that says %q, and waits %v for its proofs", r.State(), r.takes)
		}
		return nil
	},
	"a stalled region abstains only for a better one": func(w *world) error {
		p := w.anyProof()
		w.follower().takes[p] = never
		for _, all := range []bool{false, true} {
			w.run(w.timeout)
			for i, r := range w.regions {
				_, states := w.others(i)
				if _, abstains := r.Decide(false, states); abstains != (r.takes[p] == never && !all) {
					return fmt.Errorf("a region that says %q beside %q abstains: %v", r.State(), states, abstains)
				}
			}
			for _, r := range w.regions {
				r.takes[p] = never
			}
		}
		return nil
	},
	"all regions are equally slow": func(w *world) error {
		p, takes := w.anyProof(), w.timeouts(0.1, 8)
		for _, r := range w.regions {
			r.takes[p] = takes
		}
		w.run(w.timeouts(60, 100))
		return w.wantChanges(0)
	},
	"whichever region leads is slow": func(w *world) error {
		p, takes := w.anyProof(), w.timeouts(0.5, 2)
		for _, r := range w.regions {
			r.loaded[p] = takes
		}
		w.run(w.timeouts(100, 150))
		return w.wantChanges(len(w.regions) - 1)
	},
	"one leader after the other hangs": func(w *world) error {
		for range 2 { // after a quiet time, all is forgotten
			for turn := range 2 * len(w.regions) {
				within := 3 * w.timeout
				if turn < len(w.regions)-1 {
					within = w.promptly()
				}
				if err := w.hang(within); err != nil {
					return fmt.Errorf("turn %d: %w", turn, err)
				}
				w.run(w.timeouts(0.3, 2))
			}
			w.run(w.timeouts(41, 50))
		}
		return nil
	},
}

func TestGeneratedHistories(t *testing.T) {
	for name, play := range histories {
		t.Run(name, func(t *testing.T) {
			for seed := range *seeds {
				if err := play(newWorld(seed)); err != nil {
					t.Fatalf("seed %d: %v", seed, err)
				}
			}
		})
	}
}
