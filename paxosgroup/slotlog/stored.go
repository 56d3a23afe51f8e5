package slotlog

import (
	"fmt"
	"maps"
	"slices"

	"quorate/paxosgroup"
)

// Stored returns what a start would restore for each group if everything were flushed now,
// without the History. The log may be in use meanwhile.
func (l *Log) Stored() (map[paxosgroup.GroupID]paxosgroup.Restored, error) {
	l.files.RLock()
	defer l.files.RUnlock()
	stored, undecided, err := l.findUndecided()
	if err != nil {
		return nil, err
	}
	for _, g := range slices.Sorted(maps.Keys(undecided)) {
		if err := fetch(undecided[g]); err != nil {
			return nil, fmt.Errorf("read the undecided slots of group %d: %w", g, err)
		}
		s := stored[g]
		for _, p := range undecided[g] {
			r, err := decodeRecord(p.frame, uint64(p.at.sequence), int64(p.at.offset))
			switch {
			case err != nil:
				return nil, &CorruptError{File: segmentName(uint64(p.at.sequence)), Offset: position(int64(p.at.offset)), Group: g, What: err.Error()}
			case r.kind != typeLearn:
				s.Accepted = append(s.Accepted, paxosgroup.AcceptedEntry{Slot: r.slot, Ballot: r.ballot, Entry: r.entry})
			case r.slot == s.Chosen+1:
				s.Chosen++
			default: // as in recovery.restored
				s.Accepted = append(s.Accepted, paxosgroup.AcceptedEntry{Slot: r.slot, Ballot: s.Promised, Entry: r.entry})
			}
		}
		stored[g] = s
	}
	return stored, nil
}

// findUndecided returns the groups' states, and where their slots above the chosen ones are.
// Called with files held.
func (l *Log) findUndecided() (map[paxosgroup.GroupID]paxosgroup.Restored, map[paxosgroup.GroupID][]place, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.err != nil {
		return nil, nil, l.err
	}
	stored, undecided := map[paxosgroup.GroupID]paxosgroup.Restored{}, map[paxosgroup.GroupID][]place{}
	for g, gr := range l.groups {
		chosen := max(gr.state.chosen, gr.state.base.Slot)
		stored[g] = paxosgroup.Restored{Base: gr.state.base, Promised: gr.state.promised, Chosen: chosen}
		for slot := chosen + 1; slot <= gr.index.last; slot++ {
			p := place{at: gr.index.get(slot)}
			if p.at == (location{}) {
				continue
			}
			if b := l.pending(p.at); b != nil {
				p.frame = b.copyRecord(p.at)
			} else if p.file = l.segment(p.at.sequence).file; p.file == nil {
				return nil, nil, ErrClosed
			}
			undecided[g] = append(undecided[g], p)
		}
	}
	return stored, undecided, nil
}

// Stored is Log.Stored for all directories. It leaves out the groups of those that are lost.
func (s *Set) Stored() (map[paxosgroup.GroupID]paxosgroup.Restored, error) {
	all := map[paxosgroup.GroupID]paxosgroup.Restored{}
	for _, p := range s.parts {
		if p.failed() != nil {
			continue
		}
		stored, err := p.log.Stored()
		if err != nil {
			return nil, err
		}
		maps.Copy(all, stored)
	}
	return all, nil
}
