package paxosgroup

import (
	"cmp"
	"slices"
	"time"
)

// A follower on a narrow link may lack entries that were chosen a minute ago. It cannot know their age, because they have
// not arrived. So the leader's heartbeats tell it. Only reports of lag depend on this.

// Arrears says how far behind a replica's log is. It holds while the replica lacks Slot.
type Arrears struct {
	Slot  Slot    // was chosen at least arrearsMin ago; 0: no leader has reported arrears
	Since Instant // when the oldest missing slot was chosen
}

const (
	arrearsMin = time.Second // anything younger is on its way

	choiceStep      = 250 * time.Millisecond
	choicePrecision = 8   // a time may be too early by this part of its age
	choicesMax      = 512 // enough for years at that precision
)

// choices remembers when this replica learned that slots were chosen.
type choices []choice

// choice covers the slots after those of the one before, up to last.
type choice struct {
	last Slot
	at   Instant // of the first of them
}

func (c *choices) add(s Slot, now Instant) {
	if n := len(*c); n > 0 && now.Sub((*c)[n-1].at) < choiceStep {
		(*c)[n-1].last = s
		return
	}
	if len(*c) >= choicesMax {
		c.thin(now)
	}
	*c = append(*c, choice{s, now})
}

// thin joins neighbours that are close to each other for their age.
func (c *choices) thin(now Instant) {
	all := *c
	kept := all[:1]
	for i, x := range all[1:] {
		if end := &kept[len(kept)-1]; i+2 < len(all) && all[i+2].at.Sub(end.at) <= now.Sub(all[i+2].at)/choicePrecision {
			end.last = x.last
		} else {
			kept = append(kept, x)
		}
	}
	*c = kept
}

// behind returns what a replica is told whose chosen prefix ends at a slot: the newest slot that is old enough to be
// overdue, and the age of the first one that it lacks. Both are zero if it lacks nothing overdue.
func (c choices) behind(prefix Slot, now Instant) (overdue Slot, age time.Duration) {
	first, _ := slices.BinarySearchFunc(c, prefix+1, func(x choice, s Slot) int { return cmp.Compare(x.last, s) })
	for i := len(c) - 1; i >= first; i-- {
		if now.Sub(c[i].at) >= arrearsMin+choiceStep {
			return c[i].last, now.Sub(c[first].at)
		}
	}
	return 0, 0
}

// arrearsOf returns what a heartbeat tells p. Until p has answered a heartbeat of this leadership, only what was chosen
// since counts: its last known prefix may be from long ago, and the answer to a beat has none.
func (r *Replica) arrearsOf(p *peer) (overdue Slot, age time.Duration) {
	if p.leaseSentAt == 0 {
		return r.choices.behind(max(p.chosen, p.acked), r.now)
	}
	return r.choices.behind(p.chosen, r.now)
}

// lagSources is what reports of lag rest on.
type lagSources struct {
	ballot   Ballot  // of the last heartbeat that told of arrears
	sentAt   Instant // of that heartbeat
	ledUntil Instant // when a quorum last confirmed a leadership of this replica that has ended
}

// noteArrears takes what a heartbeat says about them. One that was overtaken has waited behind a backlog, and
// its age lacks that time.
func (r *Replica) noteArrears(m Message) {
	overtaken := m.Ballot == r.lag.ballot && m.SentAt <= r.lag.sentAt
	if m.Overdue > r.chosen && m.Lacks > 0 && !overtaken {
		r.arrears = Arrears{Slot: m.Overdue, Since: r.now.Add(-m.Lacks)}
		r.lag.ballot, r.lag.sentAt = m.Ballot, m.SentAt
	}
}

// leaderLastKnown returns Status.LeaderLastKnown.
func (r *Replica) leaderLastKnown() Instant {
	if r.role == Leader || !r.leader.IsZero() {
		return 0
	}
	return max(r.leaderHeard, r.lag.ledUntil, r.begun, 1)
}
