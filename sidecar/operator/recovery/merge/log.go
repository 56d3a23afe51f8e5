package merge

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"quorate/paxosgroup"
	"quorate/replication/entry"
)

// Main is the group of the shard main.
const Main paxosgroup.GroupID = 1

// batchBytes is about how much of a log is read at once.
const batchBytes = 1 << 20

// Log describes one holder's log of one group.
type Log struct {
	Base       paxosgroup.Base
	Chosen     paxosgroup.Slot
	Judge      paxosgroup.Judge      // after Chosen
	Membership paxosgroup.Membership // after Chosen
	Committed  time.Time             // of the last transaction up to Chosen; zero: none is in the log
	Placements []Placement           // the effective ones up to Chosen
	Wrote      Wrote                 // up to Chosen

	Promised paxosgroup.Ballot
	Accepted []paxosgroup.AcceptedEntry // above Chosen
}

// Wrote has the slot of each database's last effective data entry.
type Wrote map[paxosgroup.Incarnation]paxosgroup.Slot

// Placement is an effective entry about a shard.
type Placement struct {
	Slot paxosgroup.Slot
	entry.Placement
	Committed time.Time // of the last transaction before it
}

// note takes in an effective data entry.
func (l *Log) note(slot paxosgroup.Slot, e paxosgroup.Entry) error {
	if l.Wrote == nil {
		l.Wrote = Wrote{}
	}
	l.Wrote[e.Incarnation] = slot
	payload := e.Payload
	kind := entry.TypeOf(payload)
	if kind != entry.TypePlacement && kind != entry.TypeTransaction && kind != entry.TypeCommit {
		return nil
	}
	p, err := entry.Decode(payload)
	switch {
	case err != nil:
		return fmt.Errorf("slot %d: %w", slot, err)
	case kind == entry.TypePlacement:
		l.Placements = append(l.Placements, Placement{Slot: slot, Placement: *p.Placement, Committed: l.Committed})
	default:
		l.Committed = p.Header.CommitTime.UTC()
	}
	return nil
}

// Scanner describes a log again and again, and reads each chosen entry only once. The zero value
// is ready.
type Scanner struct {
	// Visit, if set, is given the entries that are read, with their verdicts.
	Visit func([]paxosgroup.Delivered)

	history *paxosgroup.History
	seen    Log
}

// Scan describes the log that has this state, and whose chosen entries are in store.
func (s *Scanner) Scan(state paxosgroup.Restored, store paxosgroup.Storage) (*Log, error) {
	if s.history == nil || s.history.Last < state.Base.Slot || s.history.Last > state.Chosen {
		s.history, s.seen = paxosgroup.NewHistory(state.Base), Log{}
	}
	h := s.history
	err := each(store, h.Last+1, state.Chosen, func(batch []paxosgroup.SlotEntry) error {
		judged := make([]paxosgroup.Delivered, len(batch))
		for i, e := range batch {
			judged[i] = paxosgroup.Delivered{Slot: e.Slot, Entry: e.Entry, Verdict: h.Add(e.Entry)}
			if judged[i].Verdict == paxosgroup.Effective && e.Entry.Kind == paxosgroup.KindData {
				if err := s.seen.note(e.Slot, e.Entry); err != nil {
					return err
				}
			}
		}
		if s.Visit != nil {
			s.Visit(judged)
		}
		return nil
	})
	if err != nil {
		s.history = nil
		return nil, err
	}
	return &Log{
		Base: state.Base, Chosen: h.Last, Judge: h.Judge, Membership: h.Membership, Committed: s.seen.Committed,
		Placements: slices.Clone(s.seen.Placements), Wrote: maps.Clone(s.seen.Wrote), Promised: state.Promised, Accepted: state.Accepted,
	}, nil
}

// each passes the entries in the slots from from to to, in batches.
func each(store paxosgroup.Storage, from, to paxosgroup.Slot, visit func([]paxosgroup.SlotEntry) error) error {
	for from <= to {
		batch, err := store.Chosen(from, to, batchBytes)
		if err != nil {
			return err
		}
		if len(batch) == 0 || batch[0].Slot != from {
			return fmt.Errorf("slot %d is missing", from)
		}
		if err := visit(batch); err != nil {
			return err
		}
		from += paxosgroup.Slot(len(batch))
	}
	return nil
}
