package replicationslots

import (
	"math"

	"quorate/paxosgroup"
)

// unbounded is above every slot of a log.
const unbounded = paxosgroup.Slot(math.MaxUint64)

// position says up to where the commits of one shard have been consumed. They are in main's log while the shard is
// folded and in its own while it is apart, so only one of the two slots moves at a time, and their sum always rises.
// For main itself, Own stays 0.
type position struct {
	Main  paxosgroup.Slot `json:"main"`
	Own   paxosgroup.Slot `json:"own,omitempty"`
	Apart bool            `json:"apart,omitempty"` // Own moves next
}

// number is what package walsend makes LSNs of.
func (p position) number() uint64 { return uint64(p.Main + p.Own) }

// moving returns the slot that moves next, and the one that rests.
func (p position) moving() (slot, offset paxosgroup.Slot) {
	if p.Apart {
		return p.Own, p.Main
	}
	return p.Main, p.Own
}

// at returns p with the moving slot advanced to the one given.
func (p position) at(slot paxosgroup.Slot) position {
	if p.Apart {
		p.Own = max(p.Own, slot)
	} else {
		p.Main = max(p.Main, slot)
	}
	return p
}

// move is an entry of main's log that folds or unfolds a shard.
type move struct {
	Slot  paxosgroup.Slot `json:"slot"`
	Apart bool            `json:"apart,omitempty"`
	After paxosgroup.Slot `json:"after,omitempty"` // of a fold: the last slot of the shard's log
}

// history has the newest moves of a shard, oldest first.
type history struct {
	Forgotten paxosgroup.Slot `json:"forgotten,omitempty"` // the last move that is missing
	Moves     []move          `json:"moves"`
}

// next returns the position after the first move that follows p, and the last slot of p's moving log before it.
func (h history) next(p position) (after position, last paxosgroup.Slot, ok bool) {
	for _, m := range h.Moves {
		switch {
		case m.Slot <= p.Main:
		case m.Apart:
			return position{Main: m.Slot, Own: p.Own, Apart: true}, m.Slot, true
		default:
			return position{Main: m.Slot, Own: m.After}, m.After, true
		}
	}
	return p, unbounded, false
}

// locate returns the first position from p on whose number is at least the one given, and the slot at which
// its moving log ends. A fold skips numbers, because it skips what main's log has ordered meanwhile.
func (h history) locate(p position, number uint64) (_ position, last paxosgroup.Slot) {
	for {
		_, offset := p.moving()
		slot := paxosgroup.Slot(number) - min(offset, paxosgroup.Slot(number))
		after, last, moves := h.next(p)
		if here, _ := p.at(slot).moving(); !moves || here < last {
			return p.at(slot), last
		}
		p = after
	}
}

// latest returns the position after the last move that follows p; p if there is none.
func (h history) latest(p position) position {
	for moves := true; moves; {
		p, _, moves = h.next(p)
	}
	return p
}

// needs returns the slots of main's log and of the shard's own after which a consumer at p will read them;
// unbounded if it will not, as far as the moves go.
func (h history) needs(p position) (main, own paxosgroup.Slot) {
	after, _, moves := h.next(p)
	switch {
	case moves && p.Apart:
		return after.Main, p.Own
	case moves:
		return p.Main, p.Own
	case p.Apart:
		return unbounded, p.Own
	}
	return p.Main, unbounded
}
