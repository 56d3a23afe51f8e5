package shard

import (
	"slices"
	"sync"

	"quorate/sidecar/status/health"
)

// risk is whether this region's server has a fault with which the region goes on working. The zero value has none.
type risk struct {
	mu   sync.Mutex // no other lock is taken while it is held
	on   bool
	next chan struct{} // closed when on changes; nil if nobody waits for that
}

// SetAtRisk has this region campaign only after the others have had their chance, or ends that.
func (set *Set) SetAtRisk(on bool) {
	r := &set.risk
	r.mu.Lock()
	defer r.mu.Unlock()
	if on != r.on && r.next != nil {
		close(r.next)
		r.next = nil
	}
	r.on = on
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

// atRiskLast moves the regions to the end that last said that their servers are at risk.
func (tr *Transfers) atRiskLast(regions []string) []string {
	if tr.shard.others == nil {
		return regions
	}
	var atRisk []string
	sound := slices.DeleteFunc(regions, func(region string) bool {
		is := tr.shard.others.Heard(region).Problems.Has(health.ServerAtRisk)
		if is {
			atRisk = append(atRisk, region)
		}
		return is
	})
	return append(sound, atRisk...)
}
