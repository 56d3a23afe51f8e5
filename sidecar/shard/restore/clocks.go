package restore

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"quorate/backup"
	"quorate/paxosgroup"
)

// disorderUsual is by how much commit times go back although the clock is right: PostgreSQL reads
// it before it writes the commit record.
const disorderUsual = time.Second

// timedEnd is what a survey has seen around the commit whose time ends a log.
type timedEnd struct {
	lastKept paxosgroup.Slot // the last commit before it; 0: the image has that
	slot     paxosgroup.Slot // 0: no commit has ended the log
	at       time.Time

	// The commits after it that are not later than the target.
	earliest    time.Time       // zero: there are none
	lastSkipped paxosgroup.Slot // they are at or below this slot
}

// skip takes in commits up to a slot that the log leaves out, by the time of their earliest.
func (e *timedEnd) skip(last paxosgroup.Slot, earliest, until time.Time) {
	if earliest.IsZero() || earliest.After(until) {
		return
	}
	if e.lastSkipped = max(e.lastSkipped, last); e.earliest.IsZero() || earliest.Before(e.earliest) {
		e.earliest = earliest
	}
}

// checkClocks looks for logs that a time has ended before commits that are dated earlier: some clock
// was wrong, and nothing tells whether before or after the end. A target that is a time is then
// refused. One that names a slot gets a note, or else no target could reach such a state.
func (s *survey) checkClocks() (notes []string, _ error) {
	if s.datedLater != 0 {
		notes = append(notes, fmt.Sprintf("a clock was wrong: the other shards end at %s, the time of slot %d, although slot %d before it is dated later",
			backup.FormatTime(s.until), s.target.Slot, s.datedLater))
	}
	for _, o := range s.h.objects { // the survey has stopped reading soon after the target
		for _, p := range o.Pieces {
			if l := s.logs[p.Group]; l.timed.slot != 0 && p.After >= l.timed.slot && p.Last > l.reach {
				l.timed.skip(p.Last, p.Earliest, s.until)
			}
		}
	}
	for _, group := range slices.Sorted(maps.Keys(s.logs)) {
		e, shard := s.logs[group].timed, s.shards[group]
		if e.earliest.IsZero() || e.at.Sub(e.earliest) <= disorderUsual {
			continue
		}
		text := fmt.Sprintf("a clock was wrong: shard %s ends before slot %d, which is dated %s, and leaves out commits up to slot %d that are dated from %s on",
			shard, e.slot, backup.FormatTime(e.at), e.lastSkipped, backup.FormatTime(e.earliest))
		if s.target.Kind != AtTime || !backup.Later(e.at, e.earliest) {
			notes = append(notes, text)
			continue
		}
		refusal := &UnreachableError{Why: fmt.Errorf("%s. Look up the commit that you want with paxosctl backup find, and name it with --slot", text)}
		switch {
		case len(s.logs) == 1:
			refusal.Nearest = Target{Kind: AtSlot, Slot: e.slot - 1}
		case e.lastKept != 0:
			refusal.Nearest = Target{Kind: AtSlot, Shard: shard, Slot: e.lastKept}
		}
		return nil, refusal
	}
	return notes, nil
}
