package shard

import (
	"slices"
	"time"

	"quorate/paxosgroup"
)

// Names lists the shards that take part, main first, and returns a channel that is closed
// when there may be another. None is ever removed.
func (set *Set) Names() (names []string, changed <-chan struct{}) {
	set.mu.Lock()
	defer set.mu.Unlock()
	for _, s := range set.running {
		names = append(names, s.name)
	}
	return names, set.nextRoute()
}

// Schemas lists the schemas of a shard, without those that are joining it; none: it is main, or unknown.
func (set *Set) Schemas(shard string) []string {
	set.mu.Lock()
	defer set.mu.Unlock()
	if s := set.named(shard); s != nil {
		return s.placed.Unadmitted().Except(s.placed.Schemas)
	}
	return nil
}

// Joining lists the schemas that main's log has given to a shard, and whose writes that shard is not known to take yet.
func (set *Set) Joining(shard string) []string {
	set.mu.Lock()
	defer set.mu.Unlock()
	if s := set.named(shard); s != nil {
		return s.placed.Unadmitted().Schemas()
	}
	return nil
}

// route returns a shard, and that whose log orders its commits: both are nil if it does not
// take part. moved is closed when that may be another.
func (set *Set) route(shard string) (s, log *Shard, moved <-chan struct{}) {
	set.mu.Lock()
	defer set.mu.Unlock()
	moved = set.nextRoute()
	if s = set.named(shard); s == nil || !slices.Contains(set.running, s) {
		return nil, nil, moved
	}
	if s.Apart() {
		return s, s, moved
	}
	return s, set.main, moved
}

// Folded reports whether main's log orders the commits of a shard beside it.
func (set *Set) Folded(shard string) bool {
	s, log, _ := set.route(shard)
	return s != log
}

// Leader returns the region that leads the log with a shard's commits, as far as known.
// One of the channels is closed when that may have changed.
func (set *Set) Leader(shard string) (region string, changed, moved <-chan struct{}) {
	_, log, moved := set.route(shard)
	if log == nil {
		return "", nil, moved
	}
	changed = log.group.StatusChanged()
	st := log.group.Status()
	m, _ := st.Membership.Member(st.Leader) // none: no leader is known
	return m.Region, changed, moved
}

// OwnTerm reports whether this region leads the log with a shard's commits. The ballots of two logs cannot be compared, so
// the order of the shard's terms begins with the slot of main's log that has last placed the shard.
func (set *Set) OwnTerm(shard string) (order [3]uint64, leads bool) {
	s, log, _ := set.route(shard)
	if log == nil {
		return order, false
	}
	st := log.group.Status()
	set.mu.Lock()
	defer set.mu.Unlock()
	return [3]uint64{uint64(s.placed.Decided), st.Ballot.Counter, uint64(st.Ballot.Replica)}, st.Role == paxosgroup.Leader && s.Apart() == (s == log)
}

// Opened returns when this region last learned from a log that a region has begun a term there; zero: it has not.
func (set *Set) Opened(region string) (at time.Time) {
	set.mu.Lock()
	defer set.mu.Unlock()
	for _, s := range set.running {
		if opened := s.view.openedAt[region]; opened.After(at) {
			at = opened
		}
	}
	return at
}

// TakesWrites reports whether clients can write in a shard in this region now.
func (set *Set) TakesWrites(shard string) bool {
	s, log, _ := set.route(shard)
	if log == nil {
		return false
	}
	st := log.group.Status()
	if st.Role != paxosgroup.Leader || st.LeaseUntil <= log.set.now() {
		return false
	}
	set.mu.Lock()
	defer set.mu.Unlock()
	// The gate of a shard that was folded opens when the database records that.
	return log.role.open && log.role.proposing == st.Ballot && (s == log || s.recorded >= s.placed.Decided)
}
