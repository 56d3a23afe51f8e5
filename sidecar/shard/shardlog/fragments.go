package shardlog

import (
	"fmt"

	"quorate/paxosgroup"
	"quorate/replication/entry"
)

// Log is the part of a group that reads its log.
type Log interface {
	Read(from paxosgroup.Slot, maxBytes int) ([]paxosgroup.Delivered, error)
}

// SmallReadBytes is how much to read at a time where all shards or databases may do that at once.
const SmallReadBytes = 256 << 10

// SmallReads is a Log that returns SmallReadBytes at most, or one entry.
type SmallReads struct{ Log Log }

// Read implements Log.
func (s SmallReads) Read(from paxosgroup.Slot, maxBytes int) ([]paxosgroup.Delivered, error) {
	return s.Log.Read(from, min(maxBytes, SmallReadBytes))
}

// Fragments yields the bodies of a large transaction in order. It reads them from the
// log, where they precede the commit entry in the same term.
func Fragments(log Log, commit paxosgroup.Delivered, c entry.Payload, yield func(body []byte) error) error {
	return FragmentEntries(log, commit, c, func(d paxosgroup.Delivered, p entry.Payload) error {
		body, err := BodyOf(log, d, p)
		if err != nil {
			return err
		}
		return yield(body)
	})
}

// FragmentEntries yields the fragments themselves, which may refer to pieces.
func FragmentEntries(log Log, commit paxosgroup.Delivered, c entry.Payload, yield func(paxosgroup.Delivered, entry.Payload) error) error {
	ours := func(d paxosgroup.Delivered) (entry.Payload, bool, error) {
		if d.Entry.Kind != paxosgroup.KindData || d.Verdict != paxosgroup.Effective ||
			d.Entry.Incarnation != commit.Entry.Incarnation || d.Entry.Term != commit.Entry.Term {
			return entry.Payload{}, false, nil
		}
		p, err := entry.Decode(d.Entry.Payload)
		if err != nil {
			return p, false, fmt.Errorf("slot %d: %w", d.Slot, err)
		}
		return p, p.Type == entry.TypeFragment && p.Header.Xid == c.Header.Xid && p.Attempt == c.Attempt, nil
	}
	// Find the first fragment. Numbers within a term have no gaps and other entries are
	// rare, so it is close to the commit's slot minus the number of fragments.
	count := paxosgroup.Slot(c.Fragment)
	first := commit.Slot - min(count, commit.Slot-1)
	for {
		ds, err := log.Read(first, 1)
		if err != nil {
			return fmt.Errorf("fragments of slot %d: %w", commit.Slot, err)
		}
		p, is, err := ours(ds[0])
		if err != nil {
			return err
		}
		if is && p.Fragment == 1 {
			break
		}
		if first == 1 || is && p.Fragment == 0 {
			return fmt.Errorf("fragments of slot %d: the first of %d is not in the log", commit.Slot, c.Fragment)
		}
		first--
	}
	next := uint32(1)
	for slot := first; slot < commit.Slot; {
		ds, err := log.Read(slot, 4<<20)
		if err != nil {
			return fmt.Errorf("fragments of slot %d: %w", commit.Slot, err)
		}
		for _, d := range ds {
			if d.Slot >= commit.Slot {
				break
			}
			slot = d.Slot + 1
			p, is, err := ours(d)
			if err != nil {
				return err
			}
			if !is {
				continue
			}
			if p.Fragment != next {
				return fmt.Errorf("fragments of slot %d: slot %d holds fragment %d instead of %d", commit.Slot, d.Slot, p.Fragment, next)
			}
			next++
			if err := yield(d, p); err != nil {
				return err
			}
		}
	}
	if next-1 != c.Fragment {
		return fmt.Errorf("fragments of slot %d: %d of %d are in the log", commit.Slot, next-1, c.Fragment)
	}
	return nil
}
