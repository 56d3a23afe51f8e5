package shard

import (
	"slices"
	"sync"

	"quorate/sidecar/status/health"
)

// risk has the faults with which a region goes on working, but should not lead. The zero value has none.
type risk struct {
	mu        sync.Mutex    // no other lock is taken while it is held
	on        bool          // this region's server has such a fault
	differing []string      // the regions whose databases were found to differ from their leader's
	next      chan struct{} // closed when either changes; nil if nobody waits for that
}

// SetAtRisk has this region campaign only after the others have had their chance, or ends that.
func (set *Set) SetAtRisk(on bool) {
	r := &set.risk
	r.mu.Lock()
	defer r.mu.Unlock()
	if on != r.on {
		r.on = on
		r.announce()
	}
}

// SetDiffering names the regions whose databases differ from their leader's. They lead only if no other region does,
// because a new leader makes its own values those of the cluster.
func (set *Set) SetDiffering(regions []string) {
	r := &set.risk
	r.mu.Lock()
	defer r.mu.Unlock()
	if !slices.Equal(regions, r.differing) {
		r.differing = regions
		r.announce()
	}
}

// announce ends the waits for a change. The caller holds mu.
func (r *risk) announce() {
	if r.next != nil {
		close(r.next)
		r.next = nil
	}
}

func (r *risk) differs(region string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Contains(r.differing, region)
}

func (r *risk) is() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.on
}

func (r *risk) changed() <-chan struct{} {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.next == nil {
		r.next = make(chan struct{})
	}
	return r.next
}

// atRiskLast moves the regions to the end that last said that their servers are at risk, and behind them those that differ.
func (tr *Transfers) atRiskLast(regions []string) []string {
	if tr.shard.others == nil {
		return regions
	}
	var sound, atRisk, differing []string
	for _, region := range regions {
		switch {
		case tr.shard.set.risk.differs(region):
			differing = append(differing, region)
		case tr.shard.others.Heard(region).Problems.Has(health.ServerAtRisk):
			atRisk = append(atRisk, region)
		default:
			sound = append(sound, region)
		}
	}
	return slices.Concat(sound, atRisk, differing)
}
