package merge

import (
	"fmt"

	"quorate/paxosgroup"
	"quorate/replication/entry"
)

// Writer writes one survivor's new log of one group: the same slots, the new members from its base
// on, and no entry that names the old ones or needs a slot that main's log has lost.
type Writer struct {
	shard   *Shard
	mainEnd paxosgroup.Slot
	promise paxosgroup.Ballot
	members paxosgroup.Membership // of groups beside main
	write   func([]paxosgroup.Record) error
	last    paxosgroup.Slot
}

// Rewrite begins a new log with what stays of the old one, which is the zero Restored if there is
// none. If the merged log does not continue it, the new one begins at the shard's Start. members is
// the new membership of main's group, and write appends to the new log.
func (p *Plan) Rewrite(s *Shard, members paxosgroup.Membership, old paxosgroup.Restored, store paxosgroup.Storage, write func([]paxosgroup.Record) error) (*Writer, error) {
	w := &Writer{shard: s, mainEnd: p.Shard(Main).End, promise: p.Promise, members: members.WithoutRecord(), write: write}
	// The replica that all have promised campaigns first. If the last leader wins, its database needs no repair.
	if w.promise.Replica = members.Members[0].ID; members.Votes(s.Led) {
		w.promise.Replica = s.Led
	}
	if !s.Continues(old.Base.Slot, old.Chosen) {
		old = paxosgroup.Restored{Base: s.Start}
	}
	base := old.Base
	if base.Membership, w.last = w.members, base.Slot; s.Group == Main {
		base.Membership = members
	}
	if err := write([]paxosgroup.Record{{Kind: paxosgroup.RecordBase, Base: &base}, {Kind: paxosgroup.RecordPromise, Ballot: w.promise}}); err != nil {
		return nil, err
	}
	return w, each(store, w.Next(), min(old.Chosen, s.Keep), w.Append)
}

// Next returns the slot that Append takes next.
func (w *Writer) Next() paxosgroup.Slot { return w.last + 1 }

// Append adds entries of the merged log.
func (w *Writer) Append(entries []paxosgroup.SlotEntry) error {
	records := make([]paxosgroup.Record, 0, len(entries)+1)
	for _, e := range entries {
		if e.Slot != w.Next() || e.Slot > w.shard.End {
			return fmt.Errorf("group %d: slot %d is given after %d, in a log that ends at %d", w.shard.Group, e.Slot, w.last, w.shard.End)
		}
		next, err := w.withoutOldMembers(e.Entry)
		if err != nil {
			return fmt.Errorf("group %d: slot %d: %w", w.shard.Group, e.Slot, err)
		}
		w.last, records = e.Slot, append(records, paxosgroup.Record{Kind: paxosgroup.RecordLearn, Slot: e.Slot, Entry: next})
	}
	return w.write(append(records, paxosgroup.Record{Kind: paxosgroup.RecordChosen, Slot: w.last, Flush: true}))
}

func (w *Writer) withoutOldMembers(e paxosgroup.Entry) (paxosgroup.Entry, error) {
	if e.Kind == paxosgroup.KindConfig {
		return paxosgroup.Entry{Kind: paxosgroup.KindNoOp, Term: e.Term}, nil
	}
	if e.Kind != paxosgroup.KindData || !entry.IsPlacement(e.Payload) {
		return e, nil
	}
	p, err := entry.Decode(e.Payload)
	if err == nil && p.Placement.Step == entry.Made {
		p.Placement.Members = paxosgroup.EncodeMembership(w.members)
		e.Payload = p.Append(nil)
	}
	if err == nil && p.Placement.Step == entry.Needs && paxosgroup.Slot(p.Placement.After) > w.mainEnd {
		p.Placement.After = uint64(w.mainEnd) // the parents that stay still come first
		e.Payload = p.Append(nil)
	}
	return e, err
}

// Finish completes the log, or fails if entries are missing.
func (w *Writer) Finish() error {
	if w.last < w.shard.Keep {
		return fmt.Errorf("group %d: the new log ends at slot %d instead of %d", w.shard.Group, w.last, w.shard.Keep)
	}
	var fill []paxosgroup.SlotEntry
	for slot := w.Next(); slot <= w.shard.End; slot++ {
		fill = append(fill, paxosgroup.SlotEntry{Slot: slot, Entry: paxosgroup.Entry{Kind: paxosgroup.KindNoOp, Term: w.promise}})
	}
	return w.Append(fill)
}
