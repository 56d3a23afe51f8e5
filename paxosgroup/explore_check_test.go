package paxosgroup

import (
	"bytes"
	"fmt"
	"slices"
	"sync/atomic"
)

// history holds everything that was proposed and delivered in one run, which no replica
// remembers completely. Models share it: add only to a copy.
type history struct {
	ballots    []balloted    // every value that a replica accepted, by slot and ballot
	handed     []Delivered   // handed[s-1] is slot s, as first handed out
	membership Membership    // membership is the one in force at the first slot
	sum        atomic.Uint64 // sum caches the hash of the history; 0 means that it is not computed yet
}

// hash is that of a history which is not added to any more.
func (h *history) hash() uint64 {
	if sum := h.sum.Load(); sum != 0 {
		return sum
	}
	sum := deepHash(deepHash(1, &h.ballots), &h.handed) | 1
	h.sum.Store(sum)
	return sum
}

// balloted is a value proposed in a slot at a ballot, with the replicas that have
// flushed it.
type balloted struct {
	slot    Slot
	ballot  Ballot
	entry   Entry
	flushed [replicas]bool
	chosen  bool
}

func identical(a, b Entry) bool { return sameValue(a, b) && bytes.Equal(a.Payload, b.Payload) }

// accepted records the entries that replica i accepted, when they are passed to its
// disk and when they are flushed.
func (m *model) accepted(i int, records []Record, flushed bool) error {
	for _, r := range records {
		if r.Kind != RecordAccept {
			continue
		}
		at := slices.IndexFunc(m.seen.ballots, func(v balloted) bool { return v.slot == r.Slot && v.ballot == r.Ballot })
		if at >= 0 && m.seen.ballots[at].flushed[i] == flushed && (flushed || identical(m.seen.ballots[at].entry, r.Entry)) {
			continue
		}
		if at >= 0 && !identical(m.seen.ballots[at].entry, r.Entry) {
			return fmt.Errorf("slot %d at ballot %v: replica %d accepts %s, another value than was proposed before", r.Slot, r.Ballot, i+1, showEntry(r.Entry))
		}
		h := m.seen.copied()
		h.ballots = slices.Clone(h.ballots)
		if at < 0 {
			at, _ = slices.BinarySearchFunc(h.ballots, r, func(v balloted, r Record) int {
				if v.slot < r.Slot || v.slot == r.Slot && v.ballot.Less(r.Ballot) {
					return -1
				}
				return 1
			})
			h.ballots = slices.Insert(h.ballots, at, balloted{slot: r.Slot, ballot: r.Ballot, entry: r.Entry})
		}
		v := &h.ballots[at]
		v.flushed[i] = v.flushed[i] || flushed
		m.seen = h
		v.chosen = v.chosen || h.isChosen(*v)
		if err := h.agree(r.Slot); err != nil {
			return err
		}
	}
	return nil
}

// copied returns a copy to be added to.
func (h *history) copied() *history {
	return &history{ballots: h.ballots, handed: h.handed, membership: h.membership}
}

// isChosen counts the flushed acceptances of a value against the quorum of the slot. If
// a replica has accepted a change of the membership below the slot that no replica has
// delivered yet, the quorum is unknown, and the check is repeated when the change is
// delivered.
func (h *history) isChosen(v balloted) bool {
	for _, below := range h.ballots {
		if below.entry.Kind == KindConfig && below.slot < v.slot && int(below.slot) > len(h.handed) {
			return false
		}
	}
	return h.governing(v.slot).HasPhase2(func(id ReplicaID) bool { return int(id) <= len(v.flushed) && v.flushed[id-1] })
}

// governing returns the membership that governs a slot, as far as the delivered entries
// show it.
func (h *history) governing(s Slot) Membership {
	members := h.membership
	for i := 0; i < len(h.handed) && Slot(i+1) < s; i++ {
		if next, ok := members.Next(h.handed[i].Entry); ok {
			members = next
		}
	}
	return members
}

// agree checks that a slot has one chosen value, and that every ballot above the one at
// which it was chosen proposes the same value, so that it cannot be lost.
func (h *history) agree(s Slot) error {
	for i, v := range h.ballots {
		if v.slot != s || !v.chosen {
			continue
		}
		for _, later := range h.ballots[i+1:] {
			if later.slot == s && !identical(v.entry, later.entry) {
				return fmt.Errorf("slot %d: %s was chosen at ballot %v, but ballot %v proposes %s",
					s, showEntry(v.entry), v.ballot, later.ballot, showEntry(later.entry))
			}
		}
	}
	return nil
}

// delivered takes in what replica i was handed.
func (m *model) delivered(i int, ds []Delivered) error {
	for _, d := range ds {
		at := int(d.Slot) - 1
		if at < len(m.seen.handed) {
			if have := m.seen.handed[at]; !identical(have.Entry, d.Entry) || have.Verdict != d.Verdict {
				return fmt.Errorf("slot %d: replica %d is handed %s (verdict %d), before it was %s (verdict %d)",
					d.Slot, i+1, showEntry(d.Entry), d.Verdict, showEntry(have.Entry), have.Verdict)
			}
			continue
		}
		if at > len(m.seen.handed) {
			return fmt.Errorf("replica %d delivers slot %d, but no replica has delivered slot %d", i+1, d.Slot, len(m.seen.handed)+1)
		}
		if !slices.ContainsFunc(m.seen.ballots, func(v balloted) bool {
			return v.slot == d.Slot && identical(v.entry, d.Entry) && m.seen.isChosen(v)
		}) {
			return fmt.Errorf("slot %d: %s is handed to replica %d, but no quorum has flushed it", d.Slot, showEntry(d.Entry), i+1)
		}
		h := m.seen.copied()
		h.handed = append(slices.Clone(h.handed), d)
		m.seen = h
		if err := h.inOrder(); err != nil {
			return err
		}
		if d.Entry.Kind != KindConfig {
			continue
		}
		h.ballots = slices.Clone(h.ballots)
		for i := range h.ballots {
			v := &h.ballots[i]
			v.chosen = v.chosen || h.isChosen(*v)
		}
		for i := range h.ballots {
			if err := h.agree(h.ballots[i].slot); err != nil {
				return err
			}
		}
	}
	return nil
}

// inOrder checks the log as a region would read it: terms rise, and the effective
// entries of a term are numbered without a gap after its opening.
func (h *history) inOrder() error {
	var term Ballot
	var number uint64
	for i, d := range h.handed {
		if d.Verdict != Effective {
			continue
		}
		switch d.Entry.Kind {
		case KindOpening:
			if !term.Less(d.Entry.Term) {
				return fmt.Errorf("slot %d: term %v opens after %v", i+1, d.Entry.Term, term)
			}
			term, number = d.Entry.Term, 0
		case KindData:
			if number++; d.Entry.Term != term || d.Entry.Number != number {
				return fmt.Errorf("slot %d: %s is effective in term %v as number %d", i+1, showEntry(d.Entry), term, number)
			}
		case KindNoOp:
			return fmt.Errorf("slot %d: a no-op is effective", i+1)
		}
	}
	return nil
}

func showEntry(e Entry) string {
	return fmt.Sprintf("%v %v/%d %q", e.Kind, e.Term, e.Number, e.Payload)
}
