package shard

import (
	"context"
	"fmt"
	"time"

	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/sidecar/cluster"
	"quorate/sidecar/shard/shardlog"
)

// logView is what one incarnation has learned from the log. The zero value stands for
// an empty log.
type logView struct {
	learned     paxosgroup.Slot
	term        termInfo           // the current effective term
	lastForeign paxosgroup.Ballot  // term of the last effective opening by another incarnation
	ground      cluster.Checkpoint // what was known at the slot where the log begins
	foreign     []foreignTerm      // effective openings by other incarnations after that
	large       shardlog.Spans     // large transactions after that
	runs        shardlog.Runs      // transactions with pieces after that
	sending     sending
	skipped     paxosgroup.Slot // of the last skippedMark
	chosenAt    slotTimes       // when slots were chosen here, to express lag as a time
	undated     paxosgroup.Slot // up to here, chosenAt only knows when the slots were read from the log

	openedAt map[string]time.Time // see Set.Opened

	departed uint64 // see Set.Returned
}

// termInfo is the current term.
type termInfo struct {
	ballot      paxosgroup.Ballot
	region      string
	incarnation paxosgroup.Incarnation
	slot        paxosgroup.Slot // slot of its opening entry
	number      uint64          // number of the last effective entry
}

// learnOne processes one entry. The caller holds mu.
func (s *Shard) learnOne(d *shardlog.Entry) {
	s.view.learned = d.Slot
	if d.Verdict != paxosgroup.Effective {
		return
	}
	s.view.runs.Learn(&d.Delivered, &d.Payload)
	switch d.Entry.Kind {
	case paxosgroup.KindOpening:
		s.view.sending = sending{}
		s.view.large.Finish(d.Slot) // an unfinished large transaction of another term is void
		s.noteOpening(d.Entry.Incarnation)
		s.view.term = termInfo{ballot: d.Entry.Term, region: d.Entry.Region, incarnation: d.Entry.Incarnation, slot: d.Slot}
		if s.view.openedAt == nil {
			s.view.openedAt = map[string]time.Time{}
		}
		s.view.openedAt[d.Entry.Region] = time.Now()
		if d.Entry.Incarnation != s.database.Incarnation() {
			s.view.lastForeign = d.Entry.Term
			s.view.foreign = append(s.view.foreign, foreignTerm{d.Slot, d.Entry.Term})
			s.stopProposing()
		} else {
			s.set.waits.recorder.TermOpened(time.Now())
		}
		s.mu.WakeWatchers()
	case paxosgroup.KindData:
		s.view.term.number = d.Entry.Number
		p := &d.Payload
		switch {
		case p.Type == entry.TypeFragment && p.Fragment == 1:
			s.view.large.Begin(d.Slot)
		case p.Type == entry.TypeCommit:
			s.view.large.Finish(d.Slot)
		}
		if p.Type == entry.TypePlacement {
			s.set.learnPlacement(d.Slot, p.Placement)
			return
		}
		if d.Entry.Incarnation == s.database.Incarnation() {
			s.view.sending.learn(d.Slot, p)
		}
		if p.Type.IsRecord() || p.Type.IsRunning() {
			return
		}
		if p.Type == entry.TypeMarks {
			s.learnSkipped(d.Slot, p.Marks)
			if m := s.set.marks[p.Header.Database]; m != nil && m.Tracker != nil && d.Entry.Incarnation == s.database.Incarnation() {
				m.Tracker.Chosen(p.Marks)
			}
			return
		}
		if p.Type != entry.TypeFragment {
			s.set.transactionIDs().Committed(p.Header.Xid)
			s.commits.recent.Chosen(&d.Delivered, p.Header, time.Now())
		}
		if d.Entry.Incarnation != s.database.Incarnation() || p.Type == entry.TypeFragment {
			return
		}
		s.account.Learn(d.Slot, p.Header)
	}
}

// foreignTerm is an effective opening of another incarnation than this one.
type foreignTerm struct {
	slot paxosgroup.Slot
	term paxosgroup.Ballot
}

// Learn reads the log once, in order, until ctx ends: terms, placements, and this incarnation's commits.
func (s *Shard) Learn(ctx context.Context) error {
	s.mu.Lock()
	reader := shardlog.NewReader(s.group, s.view.learned+1)
	s.view.undated = s.group.Status().Chosen
	s.mu.Unlock()
	for {
		batch, err := reader.Next(ctx, shardlog.SmallReadBytes)
		if err != nil {
			return endOf(ctx, fmt.Errorf("learn from slot %d: %w", reader.Position(), err))
		}
		s.mu.Lock()
		for i := range batch {
			s.learnOne(&batch[i])
		}
		s.view.chosenAt.add(reader.Position()-1, time.Now().Add(-s.unreceived(reader.Position()-2)))
		s.database.Confirm()
		s.mu.Notify()
		s.mu.Unlock()
	}
}
