package shard

import (
	"slices"
	"sync"
)

// risk has the faults with which a region goes on working, but should not lead. The zero value has none.
type risk struct {
	mu        sync.Mutex    // no other lock is taken while it is held
	on        bool          // this region's server has such a fault
	closed    bool          // its pg_hba.conf would keep the applications out
	differing []string      // the regions whose databases were found to differ from their leader's
	own       string        // this region's name, if it knows by itself that it differs
	next      chan struct{} // closed when one of these changes; nil if nobody waits for that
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

// SetAdmitsNoOthers is SetAtRisk for a server that admits no other machine, while the leader's does.
func (set *Set) SetAdmitsNoOthers(closed bool) {
	r := &set.risk
	r.mu.Lock()
	defer r.mu.Unlock()
	if closed != r.closed {
		r.closed = closed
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

// SetOwnDiffers is SetDiffering for what this region knows of its database without a comparison.
func (set *Set) SetOwnDiffers(differs bool) {
	own := ""
	if differs {
		own = set.cfg.Region
	}
	r := &set.risk
	r.mu.Lock()
	defer r.mu.Unlock()
	if own != r.own {
		r.own = own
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
	return slices.Contains(r.differing, region) || r.own != "" && r.own == region
}

func (r *risk) is() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.on || r.closed
}

func (r *risk) changed() <-chan struct{} {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.next == nil {
		r.next = make(chan struct{})
	}
	return r.next
}
