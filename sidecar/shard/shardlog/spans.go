package shardlog

import (
	"slices"

	"quorate/paxosgroup"
)

// span is the part of the log that a large transaction occupies: from its first
// fragment to the entry that ended it, which is its commit or the beginning of another
// one. Within it the log is not truncated, and no image is taken.
type span struct {
	first, end paxosgroup.Slot // end 0: the transaction is in flight
}

// Spans lists the large transactions in the log, oldest first. Only the last can be in
// flight.
type Spans []span

func (sp *Spans) Begin(slot paxosgroup.Slot) {
	sp.Finish(slot)
	*sp = append(*sp, span{first: slot})
}

func (sp Spans) Finish(slot paxosgroup.Slot) {
	if n := len(sp); n > 0 && sp[n-1].end == 0 {
		sp[n-1].end = slot
	}
}

// Whole returns the highest slot up to limit that does not divide a large transaction.
func (sp Spans) Whole(limit paxosgroup.Slot) paxosgroup.Slot {
	for _, s := range slices.Backward(sp) {
		if s.first <= limit && (s.end == 0 || limit < s.end) {
			return s.first - 1
		}
	}
	return limit
}

// between returns the newest slots up to limit that hold no fragments of large transactions, but
// may hold their commits. There are none if last is 0.
func (sp Spans) between(limit paxosgroup.Slot) (first, last paxosgroup.Slot) {
	last = limit
	for _, s := range slices.Backward(sp) {
		switch {
		case s.end != 0 && s.end <= last:
			return s.end, last
		case s.first <= last:
			last = s.first - 1
		}
	}
	return 1, last
}

// Forget removes those that ended at slot or earlier.
func (sp *Spans) Forget(slot paxosgroup.Slot) {
	*sp = slices.DeleteFunc(*sp, func(s span) bool { return s.end != 0 && s.end <= slot })
}
