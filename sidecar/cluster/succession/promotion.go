package succession

import (
	"fmt"
	"slices"
	"time"

	"quorate/paxosgroup"
)

// A region that was elected applies the rest of the log before it takes writes. A large transaction or an index may take
// minutes, and no less in the regions that do the same. All regions may also have the same slow disks. So a promotion that
// takes long is given up only if another region could take writes sooner.
const (
	// StepWithin is how long one step of a promotion may take before another region gets its turn.
	StepWithin = 10 * time.Second
	// doublingsMax bounds how often that time doubles. It does after each promotion that was given up, because the
	// successor may be just as slow.
	doublingsMax = 3

	aheadFor   = time.Second // how long another region must have had the log applied, at least: a hand-over takes time too
	aheadShare = 10          // and this part of the time since the election: regions rarely finish at the same moment
)

// Progress is how far a region has got that was elected.
type Progress struct {
	Applied  paxosgroup.Slot
	Chosen   paxosgroup.Slot
	Steps    int64 // of the promotion, that have begun
	Conflict bool  // the database refuses an entry
	Stopped  bool  // replay has stopped
	Waits    bool  // for the log of another shard, or for what the server still has to send
	Inherits bool  // the former leader's last entries are proposed again, and not all are chosen
	Sends    bool  // entries are crossing a link, and more wait for it
}

// Withdrawal is the decision to give up a promotion.
type Withdrawal struct {
	Cause Cause
	Why   paxosgroup.Reason
	To    Region // zero if the cause is Failure
}

// Promotion follows one promotion, and decides whether it goes on.
type Promotion struct {
	patience time.Duration
	begun    time.Time
	moved    time.Time            // when the promotion was last seen to make progress
	last     Progress             // as of the last look
	through  map[string]time.Time // since when other regions have had everything applied
}

// NewPromotion returns a promotion that begins now. givenUp is how many this region has given up since it last completed one.
func NewPromotion(now time.Time, givenUp int) *Promotion {
	return &Promotion{patience: StepWithin << min(givenUp, doublingsMax), begun: now, moved: now}
}

// Look returns why the region gives up, or nil. Time that replay or the links need does not count against a step. Look calls
// others only if it needs their answers.
func (p *Promotion) Look(now time.Time, at Progress, own Handicaps, others func() []Region) *Withdrawal {
	behind, travels := at.Applied < at.Chosen, at.Inherits && (at.Sends || at.Chosen > p.last.Chosen)
	if at.Steps > p.last.Steps || (behind || at.Waits || travels) && !at.Stopped {
		p.moved = now
	}
	p.last = at
	late := now.Sub(p.moved) >= p.patience
	switch {
	case at.Conflict:
		return &Withdrawal{Cause: Failure, Why: "its database refuses an entry of the log"}
	case late && at.Stopped:
		return &Withdrawal{Cause: Failure, Why: "its replay has stopped"}
	case late:
		if d := Decide(SlowPromotion, own, p.withBacklogs(now, others(), 0)); d.GivesWay {
			why := fmt.Sprintf("its database did not open for writes: one step took more than %v", p.patience)
			return &Withdrawal{Cause: SlowPromotion, Why: paxosgroup.Reason(why), To: d.Successors[0]}
		}
	case behind:
		lead := max(aheadFor, now.Sub(p.begun)/aheadShare)
		if d := Decide(Backlog, own, p.withBacklogs(now, others(), lead)); d.GivesWay {
			to := d.Successors[0]
			return &Withdrawal{Cause: Backlog, Why: paxosgroup.Reason("region " + to.Name + " has applied the log already, and its own database has not"), To: to}
		}
	}
	return nil
}

// withBacklogs returns the regions, of which those are Behind that have not had the whole log applied for the time lead.
func (p *Promotion) withBacklogs(now time.Time, regions []Region, lead time.Duration) []Region {
	regions = slices.Clone(regions)
	through := make(map[string]time.Time)
	for i := range regions {
		r := &regions[i]
		r.Handicaps |= Behind
		if r.Applied < p.last.Chosen || r.Handicaps&(Silent|Unable) != 0 {
			continue
		}
		since, known := p.through[r.Name]
		if !known {
			since = now
		}
		through[r.Name] = since
		if now.Sub(since) >= lead {
			r.Handicaps &^= Behind
		}
	}
	p.through = through
	return regions
}
