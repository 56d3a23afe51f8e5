package links

import "time"

// Round is a part of a contest, in which a leader compares its links with those of the other regions.
type Round int

// The rounds, in their order.
const (
	NoRound Round = iota
	// Heat has only the other regions send ballast. It can clear the leader, and so spares links that are all narrow a further load.
	Heat
	// Final has all regions send the same ballast at the same time. Only this round can depose the leader.
	Final
)

const (
	// breakMax is the longest time without a sign of a trickle that does not end a spell. The window of entries empties now and then.
	breakMax = 1500 * time.Millisecond
	// finalSpare is how much earlier than necessary the final begins, so that its result is there when the patience ends.
	finalSpare = 500 * time.Millisecond
)

// Spell follows a time in which a leader's links carry only a trickle, and says when the rounds of a contest are due.
// The leader loses only when the spell has lasted for its whole patience. A Spell is a pure state machine, and its zero
// value is ready for use.
type Spell struct {
	began         time.Time
	noticed, seen time.Time // when the trickle was first and last observed
	restsUntil    time.Time // after a contest
	lost          Round     // the last round of this contest, if other regions were faster in it
	faster        []string  // these regions
}

// Observe takes in the leader's backlog. If the leader has just lost a contest, it returns the regions that have won.
func (s *Spell) Observe(now time.Time, b Backlog, patience time.Duration) (winners []string) {
	if !b.Trickles() {
		return nil
	}
	if !s.lasts(now) {
		*s = Spell{began: b.Since, noticed: now}
	}
	if s.seen = now; s.lost != Final || s.age(now) < patience {
		return nil
	}
	s.lost, s.restsUntil = NoRound, now.Add(patience)
	return s.faster
}

func (s *Spell) lasts(now time.Time) bool { return now.Sub(s.seen) <= breakMax }

// age is rounded, because the links are sampled at the same moments as the spell is observed, give or take a little.
func (s *Spell) age(now time.Time) time.Duration {
	return now.Sub(s.began).Round(100 * time.Millisecond)
}

// Due returns the round to begin now. The rounds are timed to end when the patience does.
func (s *Spell) Due(now time.Time, patience time.Duration) Round {
	left := patience - finalSpare - s.age(now)
	switch {
	case !s.lasts(now) || now.Before(s.restsUntil):
	case s.lost == NoRound && left <= 2*tryFor:
		return Heat
	case s.lost == Heat && left <= tryFor:
		return Final
	}
	return NoRound
}

// Ended takes in the regions that were faster in a round that began at some time. A round counts only if the spell has lasted throughout.
func (s *Spell) Ended(round Round, began, now time.Time, faster []string, patience time.Duration) {
	switch {
	case !s.lasts(now) || began.Before(s.noticed):
	case len(faster) > 0:
		s.lost, s.faster = round, faster
	default:
		s.lost, s.restsUntil = NoRound, now.Add(patience)
	}
}
