package database

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/replication/sequence"
	"quorate/replication/wal"
)

// The sequences of a further database are covered by marks as those of the first are. The WAL that is read for the
// roles shows in which databases one has moved, so a commit elsewhere costs no sample.

// marks is what the region knows of one database's marks. The monitor guards it.
type marks struct {
	tracker *sequence.Tracker // nil: the region does not lead
	term    paxosgroup.Ballot // of the tracker
	whole   bool              // the next sample must have all sequences
	ddl     []uint64          // captured commits that may have made a sequence, and may not be visible yet
}

// marking numbers the requests for samples of all sequences. The monitor guards it.
type marking struct{ asked, covered uint64 }

// NoteDDL records a commit that may have created a sequence. The caller holds the monitor.
func (s *Set) NoteDDL(db entry.Database, xid uint64) {
	if d := s.withID(db); d != nil {
		d.marks.ddl = append(d.marks.ddl, xid)
	}
}

// MarksChosen takes effective marks that this region has proposed. The caller holds the monitor.
func (s *Set) MarksChosen(db entry.Database, chosen []entry.Mark) {
	if d := s.withID(db); d != nil && d.marks.tracker != nil {
		d.marks.tracker.Chosen(chosen)
	}
}

// SampleWanted reports whether something waits for Cover, although no position may. The caller holds the monitor.
func (s *Set) SampleWanted() bool { return s.marking.asked > s.marking.covered }

// Cover reports whether the positions that had arrived before the last Note may be confirmed, as far as the sequences
// go. A leader waits for marks. A follower ends the sessions that have drawn a value.
func (s *Set) Cover(ctx context.Context, first *catalog.Committed, need wal.Need) (covered bool, err error) {
	if err := errors.Join(s.endEarlyClients(ctx, first.Exporter), s.endReleasedDraws(ctx, first)); err != nil {
		return false, err
	}
	s.mu.Lock()
	now, asked := s.cfg.Region.Standing(), s.marking.asked
	leads := !now.Proposing.IsZero()
	var due []*Database
	for _, d := range s.All() {
		if d.drew.Load() || d.marks.whole || leads && (d.marks.term != now.Proposing || len(d.marks.ddl) > 0 || d.marks.tracker != nil && d.sampleDue()) {
			due = append(due, d)
		}
	}
	s.mu.Unlock()
	if len(due) > 0 && !leads && !now.Follows {
		return false, nil // it is not known yet whether values that were drawn count
	}
	var open atomic.Bool
	err = each(due, func(d *Database) (err error) {
		done := true
		if leads {
			done, err = d.mark(ctx, need, now.Proposing)
		} else {
			err = d.vet(ctx, func() error { return d.refuseDraws(ctx, need) })
		}
		if !done || err != nil {
			open.Store(true)
			s.mu.Update(func() { d.marks.whole = true }) // what the sample had found is lost
		}
		return err
	})
	if !open.Load() && asked > 0 {
		s.mu.Update(func() { s.marking.covered = asked })
	}
	return !open.Load(), err
}

// mark takes a sample, and reports whether marks of a term cover it.
func (d *Database) mark(ctx context.Context, need wal.Need, term paxosgroup.Ballot) (covered bool, err error) {
	s := d.set
	var sample sequence.Sample
	var tracker *sequence.Tracker
	var wanted []entry.Mark
	err = d.vet(ctx, func() error {
		s.mu.Lock()
		begins := d.marks.term != term
		if begins {
			d.marks.tracker, d.marks.term = sequence.NewTracker(), term
		}
		whole, ddl := d.marks.whole, slices.Clone(d.marks.ddl)
		tracker, d.marks.whole = d.marks.tracker, false
		s.mu.Unlock()
		var visible []uint64
		if sample, visible, err = d.sample(ctx, need, begins, whole, ddl); err != nil {
			return err
		}
		s.mu.Lock()
		d.marks.ddl = slices.DeleteFunc(d.marks.ddl, func(xid uint64) bool { return slices.Contains(visible, xid) })
		wanted = tracker.Need(sample)
		s.mu.Unlock()
		if len(wanted) == 0 {
			return nil
		}
		d.Gauge.Changed() // the Tracker may have more to mark at the next sample
		return s.cfg.Region.ProposeMarks(ctx, term, d.ID, wanted)
	})
	if errors.Is(err, paxosgroup.ErrNotLeader) {
		return false, nil
	}
	if err != nil || len(wanted) == 0 {
		return err == nil, err
	}
	err = s.mu.Await(ctx, func() bool {
		covered = tracker.Covered(sample)
		return covered || d.marks.tracker != tracker || s.cfg.Region.Standing().Proposing != term || s.withID(d.ID) != d
	})
	return covered, err
}

// sample also returns those of some commits that were visible before it. begins says that it is the first of a term.
func (d *Database) sample(ctx context.Context, need wal.Need, begins, whole bool, ddl []uint64) (sample sequence.Sample, visible []uint64, err error) {
	drew := d.drew.Swap(false)
	if len(ddl) > 0 {
		if visible, err = d.sampler.Visible(ctx, ddl); err != nil {
			return sample, nil, err
		}
		need.Now = true
	}
	switch {
	case whole:
		sample, err = d.sampler.Sample(ctx)
	case begins:
		sample, err = d.sampler.Recall(ctx)
	case drew || len(ddl) > 0 || d.sampler.Any():
		sample, err = d.sampler.MovedFor(ctx, need, len(visible) > 0)
	}
	return sample, visible, err
}

// refuseDraws keeps the clients of a follower from values that the leader hands out as well.
func (d *Database) refuseDraws(ctx context.Context, need wal.Need) error {
	ended, err := catalog.EndDraws(ctx, d.committed.Exporter, catalog.Schemas{})
	if d.set.cfg.NoteDraws(d.Log, ended); err != nil {
		return err
	}
	var whole bool
	d.set.mu.Update(func() { whole, d.marks.whole, d.marks.ddl = d.marks.whole, false, nil })
	need.Now = true
	sample, _, err := d.sample(ctx, need, false, whole, nil)
	if err != nil {
		return err
	}
	var moved []uint32
	for _, state := range sample.States {
		if !sample.Whole || state.LogCount > 0 {
			moved = append(moved, state.OID)
		}
	}
	_, err = catalog.UseUpDrawn(ctx, d.committed.Exporter, moved)
	return err
}

// remark changes the trackers of a leader, and returns when marks cover a later sample of all sequences.
func (s *Set) remark(ctx context.Context, change func(*sequence.Tracker) *sequence.Tracker) error {
	if len(s.All()) == 0 {
		return nil
	}
	var asked uint64
	var term paxosgroup.Ballot
	s.mu.Update(func() {
		for _, d := range s.All() {
			if d.marks.whole = true; d.marks.tracker != nil {
				d.marks.tracker = change(d.marks.tracker)
			}
		}
		s.marking.asked++
		asked, term = s.marking.asked, s.cfg.Region.Standing().Proposing
	})
	lost := false
	err := s.mu.Await(ctx, func() bool {
		lost = term.IsZero() || s.cfg.Region.Standing().Proposing != term
		return lost || s.marking.covered >= asked
	})
	if lost {
		err = paxosgroup.ErrNotLeader
	}
	if err != nil {
		return fmt.Errorf("wait for the sequence marks of the further databases: %w", err)
	}
	return nil
}

// MarkAgain has every sequence that is in use marked again, and returns when these marks are effective.
func (s *Set) MarkAgain(ctx context.Context) error {
	return s.remark(ctx, func(*sequence.Tracker) *sequence.Tracker { return sequence.NewTracker() })
}

func everySchema(string) bool { return true }

// DropMargins lowers the marks before a planned transfer. See docs/decisions/sequences-and-types.md#0074.
func (s *Set) DropMargins(ctx context.Context) error {
	return s.remark(ctx, func(t *sequence.Tracker) *sequence.Tracker { return t.Tightened(everySchema) })
}

// RestoreMargins undoes DropMargins before clients draw values again.
func (s *Set) RestoreMargins(ctx context.Context) error {
	for s.tight() {
		if err := s.remark(ctx, func(t *sequence.Tracker) *sequence.Tracker { return t.Loosened(everySchema) }); err != nil {
			return err
		}
	}
	return nil
}

func (s *Set) tight() bool {
	return slices.ContainsFunc(s.All(), func(d *Database) bool {
		s.mu.Lock()
		defer s.mu.Unlock()
		return d.marks.tracker != nil && d.marks.tracker.Tight(everySchema)
	})
}

// RestoreSequences moves the sequences past their marks and stored values, for a promotion. Replay rests meanwhile.
func (s *Set) RestoreSequences(ctx context.Context) error {
	return s.control(ctx, func() {}, func(d *Database) error {
		if err := d.sampler.ForgetUnmoved(ctx, d.control, sequence.Schemas{}); err != nil {
			return err
		}
		return sequence.Restore(ctx, d.control, sequence.Schemas{})
	})
}

// FollowMarks sets the sequences to the last marks of this region's term, which is over.
func (s *Set) FollowMarks(ctx context.Context) error {
	return s.control(ctx, func() {}, func(d *Database) error {
		var last []entry.Mark
		s.mu.Lock()
		if d.marks.tracker != nil {
			last = d.marks.tracker.Marks()
		}
		s.mu.Unlock()
		if len(last) == 0 {
			return nil
		}
		if err := sequence.Raise(ctx, d.control, last); err != nil {
			return err
		}
		s.mu.Update(func() { d.marks = marks{whole: true} })
		return nil
	})
}
