package database

import (
	"context"
	"errors"
	"sync/atomic"

	"github.com/jackc/pgx/v5"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/replication/globals"
	"quorate/replication/sequence"
)

// The region confirms no position before it has searched the WAL for commits that logical decoding does not show.
// That one goroutine calls the methods in this file.

// vetDue is what those searches have found, and is not dealt with yet.
type vetDue struct {
	census    atomic.Bool // the list of the databases must be looked at
	attached  atomic.Bool // a database has come into service, and may have sent its state
	inFurther bool        // see globals.Sightings
	drew      []uint32    // released databases in which a sequence has moved
	known     []uint32    // the databases of the last survey, which a new name does not make new ones
}

// Followed returns what globals.Watcher.Follow needs.
func (s *Set) Followed() map[uint32]globals.Files {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.records) == 0 && len(s.Further()) == 0 {
		return nil
	}
	files := make(map[uint32]globals.Files, len(s.records))
	for _, record := range s.records {
		files[record.OID] = globals.Files{}
	}
	for _, d := range s.Further() {
		files[d.OID] = *d.files.Load()
	}
	return files
}

// Note takes what a read of the WAL has found. arrived says that the server had sent a new position.
func (s *Set) Note(found globals.Sightings, arrived bool) {
	s.due.inFurther = s.due.inFurther || found.InFurther
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, d := range s.Further() {
		in := found.In[d.OID]
		if in.Suspect || found.Shared {
			d.suspect.Store(true)
			if found.Local {
				d.setBack.Store(true)
			}
		}
		if in.Drew {
			s.cfg.Region.NoteDraw(d.ID)
		}
		if in.Wrote {
			d.Gauge.Changed()
		} else if arrived {
			d.Gauge.Unchanged()
		}
	}
	now := s.cfg.Region.Standing()
	census := found.Databases || !s.local.known() && s.creates() ||
		found.Shared && len(s.records) > 0 && now.Proposing.IsZero() // replay may have changed whether a database is to be closed
	for _, record := range s.records {
		if s.isUnvetted(record) {
			census = census || found.Shared
			if found.In[record.OID].Drew {
				s.due.drew = append(s.due.drew, record.OID)
			}
		}
	}
	if census {
		s.due.census.Store(true)
	}
}

// SuspectAll is Note for a part of the WAL that was not read.
func (s *Set) SuspectAll() {
	found := globals.Sightings{Databases: true, Shared: true, Local: true, In: make(map[uint32]globals.Sighting)}
	for _, d := range s.Further() {
		found.In[d.OID] = globals.Sighting{Wrote: true, Drew: true}
	}
	s.Note(found, false)
}

// CensusDue reports whether the next round has work although no commit is suspect.
func (s *Set) CensusDue() bool { return s.due.census.Load() }

// EndUncovered terminates the clients of databases that have no sampler, because these are released or not in the log yet.
func (s *Set) EndUncovered(ctx context.Context) error {
	return errors.Join(s.endEarlyClients(ctx, s.cfg.Committed.Exporter), s.endReleasedDraws(ctx, s.cfg.Committed))
}

// vet runs a step that reads waiting commits, unless the database is being disconnected. That takes two sessions, which
// the region has in the first database anyway.
func (d *Database) vet(ctx context.Context, step func(*catalog.Committed) error) error {
	d.vetting.Lock()
	defer d.vetting.Unlock()
	switch {
	case d.left:
		return nil
	case d.IsFirst():
		return step(d.set.cfg.Committed)
	}
	return d.urgently(ctx, func(importer *pgx.Conn) error {
		return d.Sample(ctx, func(sampler *sequence.Sampler, exporter *pgx.Conn) error {
			d.committed.Exporter, d.committed.Importer = exporter, importer
			return sampler.WithoutLockTimeout(ctx, func() error { return step(&d.committed) })
		})
	})
}

func (d *Database) endVetting() {
	d.vetting.Lock()
	defer d.vetting.Unlock()
	d.left = true
}

// Announce writes to the log the states that may have changed, and which databases were created, renamed or dropped. It
// returns a position behind all that; 0 if it sent nothing. The first database's state comes first, because it has the
// roles that the others name. It may follow once more: a transaction in a further database may have needed a role, or
// freed one of its objects, and then dropped it.
func (s *Set) Announce(ctx context.Context, term paxosgroup.Ballot, noteOwners bool) (at entry.LSN, err error) {
	first := s.First()
	defer func() {
		if err != nil { // something may have been sent, and it is not known where
			first.forgetSent()
		}
	}()
	first.suspect.Store(true)
	if at, err = first.announce(ctx, term, noteOwners); err != nil {
		return 0, err
	}
	sent, err := s.announceFurther(ctx, term, noteOwners)
	switch {
	case err != nil:
		return 0, err
	case s.due.inFurther:
		first.forgetSent()
		at, err = first.announce(ctx, term, noteOwners)
		s.due.inFurther = err != nil
	case sent:
		at, err = catalog.Nudge(ctx, s.cfg.Committed.Exporter)
	}
	return at, err
}

// announceFurther reports whether it has sent anything.
func (s *Set) announceFurther(ctx context.Context, term paxosgroup.Ballot, noteOwners bool) (bool, error) {
	var sent atomic.Bool
	if s.due.census.Swap(false) {
		changed, err := s.announceDatabases(ctx, s.cfg.Committed)
		if sent.Store(changed); err != nil {
			s.due.census.Store(true)
			return false, err
		}
	}
	for {
		err := each(s.Further(), func(d *Database) error {
			at, err := d.announce(ctx, term, noteOwners)
			if at != 0 {
				sent.Store(true)
			}
			return err
		})
		if err == nil {
			err = s.recallChanged(ctx, s.cfg.Committed)
		}
		if !s.due.attached.Swap(false) || err != nil {
			return sent.Load(), err
		}
		sent.Store(true)
	}
}

// announce sends the database's state if it may have changed, and once in each term, because what was sent in an
// earlier term may not have been chosen.
func (d *Database) announce(ctx context.Context, term paxosgroup.Ballot, noteOwners bool) (at entry.LSN, err error) {
	d.vetting.Lock()
	due := d.suspect.Swap(false) || d.sentIn != term
	d.vetting.Unlock()
	if !due {
		return 0, nil
	}
	err = d.vet(ctx, func(committed *catalog.Committed) (err error) {
		committed.NoteOwners = noteOwners
		at, err = committed.Announce(ctx, d.sentIn != term)
		d.sentIn = term
		return err
	})
	if err != nil {
		d.forgetSent()
	}
	return at, err
}

// forgetSent has the next announce send the state in any case.
func (d *Database) forgetSent() {
	d.vetting.Lock()
	defer d.vetting.Unlock()
	d.sentIn = paxosgroup.Ballot{}
}

// Changed reports whether Announce has something to send in a term for which no commit waits.
func (s *Set) Changed(ctx context.Context, term paxosgroup.Ballot) (changed bool, err error) {
	for _, d := range s.All() {
		due, err := d.changed(ctx, term)
		if err != nil {
			return false, d.named(err)
		}
		changed = changed || due
	}
	return changed, nil
}

// changed looks in the session of the sequences, because that is never busy for long.
func (d *Database) changed(ctx context.Context, term paxosgroup.Ballot) (differs bool, err error) {
	d.vetting.Lock()
	defer d.vetting.Unlock()
	if d.left || !d.refreshDue() {
		return !d.left && d.sentIn != term, nil
	}
	err = d.Sample(ctx, func(_ *sequence.Sampler, conn *pgx.Conn) (err error) {
		if differs, err = catalog.GlobalsChanged(ctx, conn); err != nil || d.IsFirst() { // the Watcher locates its files
			return err
		}
		return d.locateFiles(ctx, conn)
	})
	if catalog.IsLocked(err) {
		d.Gauge.Changed() // the next round reads the state again
		err = nil
	}
	if differs {
		d.suspect.Store(true)
	}
	return differs || d.sentIn != term, err
}

// Refuse is the follower's counterpart of Announce. It ends the sessions of waiting commits that change what the
// leader decides, and takes back what they have done to the list of the databases.
func (s *Set) Refuse(ctx context.Context, waiting []uint64, applied *catalog.AppliedGlobals) error {
	s.due.inFurther = false
	s.First().suspect.Store(true)
	for _, d := range s.All() {
		if d.suspect.Load() && len(waiting) > 0 {
			err := d.vet(ctx, func(committed *catalog.Committed) error { return d.refuse(ctx, committed, waiting, applied) })
			if err != nil {
				return d.named(err)
			}
		}
		d.suspect.Store(false)
		if d.IsFirst() && s.due.census.Swap(false) {
			if err := s.refuseDatabases(ctx, s.cfg.Committed); err != nil {
				s.due.census.Store(true)
				return err
			}
		}
	}
	return nil
}

func (d *Database) refuse(ctx context.Context, committed *catalog.Committed, waiting []uint64, applied *catalog.AppliedGlobals) error {
	for _, xid := range waiting {
		changes, err := committed.Changes(ctx, []uint64{xid}, applied, d.set.cfg.WithoutRoles)
		if err != nil {
			return err
		}
		if !changes {
			continue
		}
		if err := committed.End(ctx, []uint64{xid}); err != nil {
			return err
		}
		d.setBack.Store(true)
		d.set.cfg.Refused(d, xid)
	}
	return nil
}
