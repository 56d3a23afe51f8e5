package placement

import (
	"slices"

	"quorate/paxosgroup"
	"quorate/replication/entry"
)

// Record is what a region has learned about the placement of a secondary shard. It is part of
// identity.json.
type Record struct {
	// From main's log: whether the shard has a log of its own, the slot that decided that or changed its definition,
	// and the last slot of the shard's log before main's continues it.
	Apart   bool            `json:"apart,omitempty"`
	Decided paxosgroup.Slot `json:"decided,omitempty"`
	After   paxosgroup.Slot `json:"after,omitempty"`

	// From the shard's own log: the newest decision for which it was opened, whether it
	// was closed since, and the slot that says so.
	Opened paxosgroup.Slot `json:"opened,omitempty"`
	Closed bool            `json:"closed,omitempty"`
	Gate   paxosgroup.Slot `json:"gate,omitempty"`

	// The joins of main's log since Decided, and the last of them that the shard's own log has admitted.
	Joins    Joins           `json:"joins,omitempty"`
	Admitted paxosgroup.Slot `json:"admitted,omitempty"`

	// From main's log: whether the shard has ever had foreign keys to main, and the last slot that has doubted them.
	Refers  bool            `json:"refers,omitempty"`
	Doubted paxosgroup.Slot `json:"doubted,omitempty"`
}

// Learn takes in a step of the placement, from the slot of the log that has it. What is
// known already changes nothing.
func (r *Record) Learn(slot paxosgroup.Slot, p *entry.Placement) {
	r.Refers = r.Refers || p.Refers
	switch p.Step {
	case entry.Joined:
		if r.Extends(slot, p) {
			r.Joins = append(slices.Clip(r.Joins), Join{Slot: slot, Schemas: p.Schemas})
		}
	case entry.Admitted:
		r.Admitted = max(r.Admitted, paxosgroup.Slot(p.After))
	case entry.Doubted:
		r.Doubted = max(r.Doubted, slot)
	case entry.Apart, entry.Folded:
		if slot > r.Decided {
			r.Apart, r.Decided, r.After = p.Step == entry.Apart, slot, paxosgroup.Slot(p.After)
		}
	case entry.Changed, entry.Dropped:
		r.Decided = max(r.Decided, slot)
	case entry.Opened, entry.Closed:
		if slot > r.Gate {
			r.Closed, r.Gate = p.Step == entry.Closed, slot
			if !r.Closed {
				r.Opened = paxosgroup.Slot(p.After)
			}
		}
	}
	if r.Joins.Last() < r.Decided { // the definition of a later decision includes their schemas
		r.Joins = nil
	}
}

// CatchUp takes in what another region has learned, where that goes further: the entries may have
// been truncated. It reports whether the other has a later decision or join, and so the newer definition.
func (r *Record) CatchUp(other Record) (decided bool) {
	if other.Gate > r.Gate {
		r.Opened, r.Closed, r.Gate = other.Opened, other.Closed, other.Gate
	}
	r.Admitted, r.Refers, r.Doubted = max(r.Admitted, other.Admitted), r.Refers || other.Refers, max(r.Doubted, other.Doubted)
	if decided = max(other.Decided, other.Joins.Last()) > max(r.Decided, r.Joins.Last()); decided {
		r.Apart, r.Decided, r.After, r.Joins = other.Apart, other.Decided, other.After, other.Joins
	}
	return decided
}

// MayOpen reports whether the region that leads the shard may take its writes. It may not
// once the shard was closed, until a later decision sets it apart again: main's log may
// order its commits by then, whatever this region knows of that.
func (r *Record) MayOpen() bool { return r.Apart && (r.Decided > r.Opened || !r.Closed) }

// AwaitsFold reports whether the shard's log is closed, and main's does not continue it yet.
func (r *Record) AwaitsFold() bool { return r.Apart && !r.MayOpen() }

// Opening is what a promotion in a secondary shard does next about the shard's log.
type Opening uint8

// The answers of NextOpening.
const (
	AwaitMain   Opening = iota // apply main's log up to Decided first
	StayClosed                 // the last leader has closed the log: main's leader continues from there
	NoteOpening                // propose Opened, with Decided as its After
	OpenLog                    // the log has that entry already
)

// NextOpening decides for a region that has applied main's log up to a slot. The region may
// learn only during its promotion that the log is closed: a gate that opened then would take
// writes behind the slot from which main's leader continues.
func (r *Record) NextOpening(mainApplied paxosgroup.Slot) Opening {
	switch {
	case !r.MayOpen():
		return StayClosed
	case mainApplied < r.Decided:
		return AwaitMain
	case r.Opened != r.Decided:
		return NoteOpening
	}
	return OpenLog
}
