package sim

import (
	"flag"
	"math/rand/v2"
	"testing"
	"time"

	"quorate/paxosgroup"
)

// leases are those that an operator chooses among.
var leases = []time.Duration{200 * ms, 300 * ms, 600 * ms, 1500 * ms, 3000 * ms}

// timingPlan is how the timings change in a run.
type timingPlan struct {
	first  paxosgroup.Timings
	steady paxosgroup.ReplicaID // keeps the first timings; 0: none does
}

func newTimingPlan(p plan) *timingPlan {
	t := &timingPlan{first: paxosgroup.Timings{
		HeartbeatInterval: p.lease / 15, ElectionTimeoutMin: p.election, ElectionRoundTrips: 4, LeaseDuration: p.lease, ClockDriftPPMMax: p.driftPPM,
	}}
	if p.steady {
		t.steady = 1
	}
	return t
}

// timekeeping is what a sidecar does about timings.
type timekeeping struct {
	wanted paxosgroup.Timings
	saved  time.Duration // on disk

	// Of the present process.
	atStart paxosgroup.Timings
	earlier time.Duration
	keeper  *paxosgroup.Timekeeper
	saving  bool
}

// startTimekeeping begins with the wanted timings, or with older ones that a file still has.
func (h *host) startTimekeeping() {
	k, plan := &h.timekeeping, h.w.timings
	if k.wanted == (paxosgroup.Timings{}) {
		k.wanted = plan.first
	}
	if k.atStart = k.wanted; plan.steady != 0 || h.w.rng.IntN(2) == 0 {
		k.atStart = plan.first
	}
	k.earlier, k.saved = k.saved, max(k.saved, k.atStart.LeaseDuration)
	k.keeper, k.saving = paxosgroup.NewTimekeeper(h.clock(), k.atStart, k.earlier), false
}

// keepTime takes the steps that the production Timekeeper asks for.
func (h *host) keepTime() {
	k, life := &h.timekeeping, h.life
	later := func(d time.Duration, do func()) {
		h.w.after(d, func() {
			if h.life == life {
				do()
			}
		})
	}
	for h.engine != nil && !k.saving {
		if !h.up() {
			later(h.pausedUntil-h.w.now, h.keepTime)
			return
		}
		switch step := k.keeper.Next(h.clock(), k.wanted); {
		case step.Save != 0:
			k.saving = true
			took := h.w.random([]time.Duration{5 * ms, 800 * ms}[h.w.rng.IntN(2)])
			later(h.w.random(took), func() { k.saved = step.Save })
			later(took, func() {
				k.saving = false
				k.keeper.Saved(step.Save)
				h.keepTime()
			})
		case step.Apply:
			h.turn(func(now paxosgroup.Instant) {
				if err := h.engine.SetTimings(now, k.wanted); err != nil {
					h.w.fail("host %d: %w", h.id, err)
				}
			})
			k.keeper.Applied(h.clock(), k.wanted)
		case step.Until != 0:
			later(h.when(step.Until)-h.w.now, h.keepTime)
			return
		default:
			return
		}
	}
}

// retime gives some hosts or all other timings, each at its own time. The fault outlast then cuts
// the leader off and restarts others, while the leader may still count on what they granted.
func (c *chaos) retime(f fault) bool {
	w, t := c.w, c.w.timings.first
	t.LeaseDuration = leases[f.c%uint64(len(leases))]
	t.HeartbeatInterval = t.LeaseDuration / time.Duration(3+f.c/8%13)
	concerned := some(f.a)
	for _, h := range w.hosts {
		if h.id != w.timings.steady && (f.b%3 > 0 || concerned(h)) {
			w.after(w.random(f.lasts/32), func() {
				h.timekeeping.wanted = t
				h.keepTime()
			})
		}
	}
	if f.kind == "retime" {
		return true
	}
	w.after(f.lasts/6, func() {
		l := w.leader(c.group(f.a).id)
		if l == nil || c.over {
			return
		}
		w.sever(only(l), anyone)
		w.sever(anyone, only(l))
		for _, h := range w.hosts {
			if h != l && h.up() && f.b/4%4 > 0 {
				h.end()
				h.startAfter(f.lasts / 64)
			}
		}
		w.after(time.Second+f.lasts/2, func() { clear(w.cut) })
	})
	return true
}

// drawTimingPlan adds changes of the timings to any plan. Every second one has no other faults,
// which would leave few leases in force.
func drawTimingPlan(seed uint64) plan {
	p, rng := drawPlan(seed), rand.New(rand.NewPCG(seed, 0x7131))
	p.retimes, p.steady = true, seed%3 == 0
	p.election, p.delayMax = 40*ms, min(p.delayMax, 20*ms)
	if seed%2 == 0 {
		p.faults, p.loss, p.lease, p.resting, p.bulkEvery = nil, 0, leases[rng.IntN(len(leases))], rng.IntN(2) == 0, 200*ms
		p.clients = min(p.clients, 1)
	}
	if p.steady {
		p.preferred = "r1"
	}
	for _, kind := range []string{"retime", "outlast"} {
		for at := time.Second; at < p.chaos; at += time.Duration(rng.Int64N(int64(4 * time.Second))) {
			p.faults = append(p.faults, fault{at, kind, rng.Uint64() >> 32, rng.Uint64() >> 32, rng.Uint64() >> 32, time.Duration(rng.Int64N(int64(3 * time.Second)))})
		}
	}
	p.sortFaults()
	return p
}

// TestTimingsChange checks all promises while hosts change their leases. They need not agree in
// the end either: one leader must stay all the same.
func TestTimingsChange(t *testing.T) {
	runScenario(t, drawTimingPlan, "retime", "outlast")
}

// runScenario runs the plans of some seeds, in which one of the faults must strike.
func runScenario(t *testing.T, draw func(seed uint64) plan, faults ...string) {
	from, n := *simFrom, seedsOf(40)
	flag.Visit(func(f *flag.Flag) {
		if f.Name == "sim.seeds" {
			n = *simSeeds
		}
	})
	if *simSeed != 0 {
		from, n = *simSeed, 1
	}
	struck := 0
	runSeeds(from, n, func(seed uint64) result { return runPlan(draw(seed)) }, func(seed uint64, r result) (goOn bool) {
		for _, kind := range faults {
			struck += r.did[kind]
		}
		if r.err != nil {
			t.Errorf("seed %d: %v\nreplay: go test ./test/sim -run '^%s$' -sim.seed=%d", seed, r.err, t.Name(), seed)
		}
		return r.err == nil
	})
	if struck == 0 {
		t.Errorf("no run had a fault of %q", faults)
	}
}
