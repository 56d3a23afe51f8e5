package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sort"
	"syscall"
	"time"
)

// contender takes the writes of a turn.
type contender interface {
	name() string
	is() string // what it is, for the table
	dsn() string
	settle(context.Context) error // all replicas have applied everything
	processes(context.Context) processes
	Carried() uint64 // bytes between its regions, so far
}

// schedule says how contenders take turns. A virtual machine changes its speed from second to
// second, so many short turns compare better than a few long ones.
type schedule struct {
	warmUp time.Duration // a first turn, which is left out
	turn   time.Duration
	rounds int
}

// leadIn is the part of a turn that is left out of its rate: the clients begin all at once, and
// the replicas have nothing to apply yet.
const leadIn = 0.2

// result is what a contender did in its turns.
type result struct {
	rates     []float64 // transactions a second, of each turn
	latencies []time.Duration
	commits   int
	cpu       cpu    // until the replicas had applied everything
	bytes     uint64 // between its regions
}

func (r result) p(share float64) float64 { return millis(percentile(r.latencies, share)) }

// ratios returns the rate of each turn as a part of the peer's in the same round.
func (r result) ratios(peer result) []float64 {
	var all []float64
	for i, rate := range r.rates {
		all = append(all, rate/peer.rates[i])
	}
	return all
}

// spread says how much the ratios of the rounds differ.
func (r result) spread(peer result) string {
	ratios := slices.Sorted(slices.Values(r.ratios(peer)))
	return fmt.Sprintf("ratio in half of the rounds %.2f to %.2f", ratios[len(ratios)/4], ratios[len(ratios)-1-len(ratios)/4])
}

// beside returns the figure of a rate. Its ratio is the median of the rounds', not that of two
// medians: the turns of a round met the same machine.
func (r result) beside(peer result, name, target, peerIs string) figure {
	rate := median(peer.rates)
	return figure{name: name, quorate: rate * median(r.ratios(peer)), peer: rate, target: target, unit: "tps", peerIs: peerIs}
}

// span is the time of a turn.
type span struct{ from, to time.Time }

// player is a contender's load, which is stopped between its turns. So its sessions stay warm.
type player struct {
	contender
	load  *load
	pids  processes
	spans []span
	result
}

// turns lets the contenders work in turns.
func (b *bench) turns(ctx context.Context, all []contender, workload string, clients int, s schedule) ([]result, error) {
	var players []*player
	err := func() error {
		for _, c := range all {
			if err := c.settle(ctx); err != nil {
				return err
			}
			p := &player{contender: c, pids: c.processes(ctx), cpu: cpu{}}
			var err error
			if p.load, err = b.startLoad(ctx, c.dsn(), workload, clients, time.Hour); err != nil {
				return err
			}
			p.pids[pgbenchClients] = []int{p.load.cmd.Process.Pid}
			players = append(players, p)
			if _, err := p.work(ctx, s.warmUp); err != nil {
				return err
			}
		}
		for range s.rounds {
			for _, p := range players {
				if err := p.take(ctx, s.turn); err != nil {
					return err
				}
			}
		}
		return nil
	}()
	var results []result
	for _, p := range players {
		err = errors.Join(err, p.finish(ctx))
		results = append(results, p.result)
	}
	if err != nil {
		return nil, err
	}
	for i, r := range results {
		b.progress("  %s, %d clients, %s: %s", workload, clients, all[i].name(), r)
	}
	return results, nil
}

func (r result) String() string {
	return fmt.Sprintf("%.0f/s, p50 %.2f ms, p99 %.2f ms, CPU a commit %s", median(r.rates), r.p(0.5), r.p(0.99), r.cpu.perCommit(r.commits))
}

// work lets the clients work for a while, and returns when the replicas have applied that.
func (p *player) work(ctx context.Context, lasts time.Duration) (s span, err error) {
	s.from = time.Now()
	p.load.signal(syscall.SIGCONT)
	sleep(ctx, lasts)
	p.load.signal(syscall.SIGSTOP)
	s.to = time.Now()
	return s, errors.Join(ctx.Err(), p.settle(ctx))
}

// take takes a turn.
func (p *player) take(ctx context.Context, lasts time.Duration) error {
	before, bytes := p.pids.cpu(), p.Carried()
	s, err := p.work(ctx, lasts)
	p.spans, p.bytes = append(p.spans, s), p.bytes+p.Carried()-bytes
	for part, used := range p.pids.cpu() {
		p.cpu[part] += used - before[part]
	}
	return err
}

// finish ends the load, and counts what it did in each turn.
func (p *player) finish(ctx context.Context) error {
	p.load.signal(syscall.SIGALRM) // tells pgbench that its time is up
	p.load.signal(syscall.SIGCONT)
	defer time.AfterFunc(time.Minute, p.load.kill).Stop()
	all, err := p.load.wait()
	if err != nil {
		return fmt.Errorf("%s: %w", p.name(), err)
	}
	slices.SortFunc(all, func(a, b transaction) int { return a.ended.Compare(b.ended) })
	until := func(t time.Time) int { return sort.Search(len(all), func(i int) bool { return all[i].ended.After(t) }) }
	for _, s := range p.spans {
		p.commits += until(s.to) - until(s.from)
		steady := all[until(s.from.Add(time.Duration(leadIn*float64(s.to.Sub(s.from))))):until(s.to)]
		for _, t := range steady {
			if t.ended.Add(-t.took).After(s.from) { // else it has waited for this turn
				p.latencies = append(p.latencies, t.took)
			}
		}
		p.rates = append(p.rates, rateOf(steady))
	}
	if len(p.spans) > 0 && len(p.latencies) == 0 {
		return fmt.Errorf("%s: %s ended no transaction within a turn", p.name(), p.load.name)
	}
	return p.settle(ctx)
}

// rateOf returns how many transactions ended a second. It is the slope of their number over
// time, because they end in bursts: a count would depend on where the turn's ends cut these.
func rateOf(all []transaction) float64 {
	var mean, moment, spread float64
	for _, t := range all {
		mean += t.ended.Sub(all[0].ended).Seconds() / float64(len(all))
	}
	for i, t := range all {
		off := t.ended.Sub(all[0].ended).Seconds() - mean
		moment, spread = moment+off*float64(i), spread+off*off
	}
	if spread == 0 {
		return 0
	}
	return moment / spread
}
