package paxosgroup

import (
	"fmt"
	"slices"
	"sort"
)

// History knows the verdict on every chosen slot above a base, and what judge and
// membership were there. It keeps only the slots that are something other than
// an effective data entry: openings, configurations, no-ops and void entries.
// Its fields are read by others, and changed by Add and Cut alone.
type History struct {
	Base       Base
	Last       Slot // all slots up to here are judged
	Judge      Judge
	Membership Membership
	Configured Slot // of the entry that put Membership in force; at or below Base.Slot if it is the base's

	exceptions  []exception
	terms       []term
	memberships []membershipAt
}

type exception struct {
	slot    Slot
	verdict Verdict
}

type term struct {
	slot  Slot // of the effective opening
	judge Judge
}

type membershipAt struct {
	slot       Slot
	membership Membership
}

// NewHistory returns that of a log in which nothing is chosen above its base.
func NewHistory(base Base) *History {
	return &History{Base: base, Last: base.Slot, Judge: base.Judge, Membership: base.Membership, Configured: base.Slot}
}

// readHistory judges what store has of the slots above base up to to.
func readHistory(base Base, to Slot, store Storage) (*History, error) {
	const chunkBytes = 4 << 20
	h := NewHistory(base)
	for h.Last < to {
		entries, err := store.Chosen(h.Last+1, to, chunkBytes)
		if err != nil {
			return nil, fmt.Errorf("read back chosen slots from %d: %w", h.Last+1, err)
		}
		if len(entries) == 0 {
			return nil, fmt.Errorf("read back chosen slots from %d to %d: none stored", h.Last+1, to)
		}
		for _, e := range entries {
			if e.Slot != h.Last+1 {
				return nil, fmt.Errorf("read back chosen slots: slot %d follows %d", e.Slot, h.Last)
			}
			h.Add(e.Entry)
		}
	}
	return h, nil
}

// Add judges the entry of slot Last+1, and returns the verdict.
func (h *History) Add(e Entry) Verdict {
	h.Last++
	v := h.Judge.Judge(e)
	if e.Kind == KindData && v == Effective {
		return v
	}
	h.exceptions = append(h.exceptions, exception{slot: h.Last, verdict: v})
	if e.Kind == KindOpening && v == Effective {
		h.terms = append(h.terms, term{slot: h.Last, judge: h.Judge})
	}
	if m, ok := h.Membership.Next(e); ok {
		h.Membership, h.Configured = m, h.Last
		h.memberships = append(h.memberships, membershipAt{slot: h.Last, membership: m})
	}
	return v
}

// exceptionsThrough returns how many slots above the base and up to s are exceptions.
func (h *History) exceptionsThrough(s Slot) int {
	return sort.Search(len(h.exceptions), func(i int) bool { return h.exceptions[i].slot > s })
}

// Verdict returns the verdict on a slot above the base and up to Last.
func (h *History) Verdict(s Slot) Verdict {
	i, found := slices.BinarySearchFunc(h.exceptions, s, func(e exception, s Slot) int {
		switch {
		case e.slot < s:
			return -1
		case e.slot > s:
			return 1
		}
		return 0
	})
	if found {
		return h.exceptions[i].verdict
	}
	return Effective
}

// At returns the base that a log cut at s would have.
func (h *History) At(s Slot) Base {
	b := h.Base
	b.Slot = s
	first := h.Base.Slot
	if i := sort.Search(len(h.terms), func(i int) bool { return h.terms[i].slot > s }); i > 0 {
		b.Judge, first = h.terms[i-1].judge, h.terms[i-1].slot
	}
	// Each later slot that is no exception took the next number.
	b.Judge.Next += uint64(s-first) - uint64(h.exceptionsThrough(s)-h.exceptionsThrough(first))
	if i := sort.Search(len(h.memberships), func(i int) bool { return h.memberships[i].slot > s }); i > 0 {
		b.Membership = h.memberships[i-1].membership
	}
	return b
}

// Cut forgets everything at or below b.Slot. b is the result of At.
func (h *History) Cut(b Base) {
	h.exceptions = slices.Clone(h.exceptions[h.exceptionsThrough(b.Slot):])
	h.terms = slices.Clone(h.terms[sort.Search(len(h.terms), func(i int) bool { return h.terms[i].slot > b.Slot }):])
	h.memberships = slices.Clone(h.memberships[sort.Search(len(h.memberships), func(i int) bool { return h.memberships[i].slot > b.Slot }):])
	h.Base = b
}

// Held is the number of items that a History remembers. It grows with the log until
// that is truncated.
type Held struct {
	Exceptions  int // slots with anything except an effective data entry
	Terms       int // effective openings
	Memberships int // configuration entries that took effect
}

// Held costs no allocation.
func (h *History) Held() Held {
	return Held{len(h.exceptions), len(h.terms), len(h.memberships)}
}
