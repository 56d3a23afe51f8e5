package shard

import (
	"context"
	"slices"
	"time"

	"quorate/paxosgroup"
	"quorate/sidecar/shard/verdict"
	"quorate/tick"
)

// The judge's mark follows main's log within marksApart, and the other logs within marksLate while any grows.
// An older mark is as correct, and makes the search longer.
const (
	marksApart = 5 * time.Millisecond
	marksLate  = 100 * time.Millisecond
)

// Judge returns what finds out which transactions of a lost leader took effect.
func (set *Set) Judge() *verdict.Judge { return &set.judge }

// advanceMarks keeps the judge's mark recent until ctx ends.
func (set *Set) advanceMarks(ctx context.Context) error {
	var last []verdict.Position
	for ctx.Err() == nil {
		set.mu.Lock()
		seen := set.placedUpTo()
		now := set.positions(seen)
		set.mu.Unlock()
		wait := tick.Until(tick.Idle)
		if now != nil && !slices.Equal(now, last) {
			set.judge.Advance(now)
			last, wait = now, marksLate
			time.Sleep(marksApart)
		}
		idle, cancel := context.WithTimeout(ctx, wait)
		_ = set.mu.Await(idle, func() bool { return set.placedUpTo() != seen })
		cancel()
	}
	return nil
}

// placedUpTo returns the slot of main's log up to which all placements are known; 0 if there
// is none. The caller holds mu.
func (set *Set) placedUpTo() paxosgroup.Slot {
	switch {
	case !set.main.onlyLog():
		return set.main.view.learned
	case set.witnessed.knowsShards:
		return set.witnessed.learned
	}
	return 0
}

// positions returns a slot of main's log, and the last chosen one of each shard that is apart
// there; nil if these are not known. The caller holds mu.
func (set *Set) positions(main paxosgroup.Slot) []verdict.Position {
	if main == 0 || !set.AllRunning() {
		return nil
	}
	all := []verdict.Position{{Log: set.main.group, Slot: main}}
	for _, s := range set.running[1:] {
		if s.Apart() {
			all = append(all, verdict.Position{Log: s.group, Slot: s.group.Status().Chosen})
		}
	}
	return all
}

// Departures counts how often another region has taken a log over from this one.
func (set *Set) Departures() uint64 { return set.departures.Load() }

// Returned returns the number of the last departure of a shard that this region leads again; 0 if there is none.
// A gateway may have had a verdict on a session from before that departure, so the session must not write any more.
func (set *Set) Returned(shard string) uint64 {
	s, log, _ := set.route(shard)
	if log == nil {
		return 0
	}
	set.mu.Lock()
	defer set.mu.Unlock()
	if log.view.term.incarnation != log.database.Incarnation() {
		return 0
	}
	return s.view.departed
}

// noteOpening takes an effective opening before it becomes the current term. The caller holds mu.
func (s *Shard) noteOpening(by paxosgroup.Incarnation) {
	if own := s.database.Incarnation(); by == own || s.view.term.incarnation != own {
		return
	}
	number := s.set.departures.Add(1)
	for _, other := range s.set.running {
		if other == s || s == s.set.main && !other.Apart() { // folded shards go with main
			other.view.departed = number
		}
	}
}
