package database

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/replication/globals"
	"quorate/replication/pgsession"
)

// The region confirms no position before it has searched the WAL for commits that logical decoding does not show.
// That one goroutine calls the methods in this file, and Cover.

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
	if len(s.records) == 0 && len(s.All()) == 0 {
		return nil
	}
	files := make(map[uint32]globals.Files, len(s.records))
	for _, record := range s.records {
		files[record.OID] = globals.Files{}
	}
	for _, d := range s.All() {
		files[d.OID] = *d.files.Load()
	}
	return files
}

// Note takes what a read of the WAL has found. arrived says that the server had sent a new position.
func (s *Set) Note(found globals.Sightings, arrived bool) {
	s.due.inFurther = s.due.inFurther || found.InFurther
	for _, d := range s.All() {
		in := found.In[d.OID]
		if in.Suspect || found.Shared {
			d.suspect.Store(true)
			if found.Local {
				d.setBack.Store(true)
			}
		}
		if in.Drew {
			d.drew.Store(true)
		}
		if in.Wrote {
			d.Gauge.Changed()
		} else if arrived {
			d.Gauge.Unchanged()
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	census := found.Databases || !s.local.known() && s.creates(s.cfg.Region.Standing())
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
	for _, d := range s.All() {
		found.In[d.OID] = globals.Sighting{Wrote: true, Drew: true}
	}
	s.Note(found, false)
}

// CensusDue reports whether the next round has work although no commit is suspect.
func (s *Set) CensusDue() bool { return s.due.census.Load() }

// vet runs a step on the sessions for vetting, unless the database is being disconnected.
func (d *Database) vet(ctx context.Context, step func() error) error {
	d.vetting.Lock()
	defer d.vetting.Unlock()
	if d.left {
		return nil
	}
	if err := d.renewVetting(ctx); err != nil {
		d.set.fail(fmt.Errorf("database %s: %w", d.Name, err))
		return err
	}
	err := step()
	if err != nil && !pgsession.Lost(err) && (d.committed.IsClosed() || d.sampler.IsClosed()) {
		d.set.fail(errors.Join(errors.New("a connection to database "+d.Name+" is closed"), err))
	}
	return err
}

func (d *Database) endVetting() {
	d.vetting.Lock()
	defer d.vetting.Unlock()
	d.left = true
}

// Announce follows the leader's state of the first database. It writes to the log which databases were created,
// renamed or dropped, and the states that may have changed. It returns a position behind all that; 0 if it sent
// nothing. again says that the first database's state must follow once more: a transaction in a further database may
// have needed a role, or freed one of its objects, and then dropped it.
func (s *Set) Announce(ctx context.Context, first *catalog.Committed, term paxosgroup.Ballot, noteOwners bool) (at entry.LSN, again bool, err error) {
	var sent atomic.Bool
	if s.due.census.Swap(false) {
		changed, err := s.announceDatabases(ctx, first)
		if sent.Store(changed); err != nil {
			s.due.census.Store(true)
			return 0, false, err
		}
	}
	for due := true; due && err == nil; {
		err = each(s.All(), func(d *Database) error {
			some, err := d.announce(ctx, term, noteOwners)
			if some {
				sent.Store(true)
			}
			return err
		})
		if err == nil {
			err = s.recallChanged(ctx, first)
		}
		if due = s.due.attached.Swap(false); due {
			sent.Store(true)
		}
	}
	if err == nil && sent.Load() {
		at, err = catalog.Nudge(ctx, first.Exporter)
	}
	if err != nil {
		return 0, false, err
	}
	again, s.due.inFurther = s.due.inFurther, false
	return at, again, nil
}

// announce sends the database's state if it may have changed, and once in each term.
func (d *Database) announce(ctx context.Context, term paxosgroup.Ballot, noteOwners bool) (sent bool, err error) {
	err = d.vet(ctx, func() error {
		if !d.suspect.Swap(false) && d.sentIn == term {
			return nil
		}
		d.committed.NoteOwners = noteOwners
		at, err := d.committed.Announce(ctx, d.sentIn != term)
		if d.sentIn, sent = term, at != 0; err != nil {
			d.sentIn = paxosgroup.Ballot{} // it may have been sent, and it is not known where
		}
		return err
	})
	return sent, err
}

// Changed reports whether Announce has something to send in a term for which no commit waits.
func (s *Set) Changed(ctx context.Context, term paxosgroup.Ballot) (bool, error) {
	changed := false
	for _, d := range s.All() {
		err := d.vet(ctx, func() error {
			if changed = changed || d.sentIn != term; !d.refreshDue() {
				return nil
			}
			differs, err := catalog.GlobalsChanged(ctx, d.committed.Exporter)
			if differs {
				changed = true
				d.suspect.Store(true)
			}
			return errors.Join(err, d.locateFiles(ctx))
		})
		if err != nil {
			return false, err
		}
	}
	return changed, nil
}

// Refuse is the follower's counterpart of Announce. It ends the sessions of waiting commits that change what the
// leader decides, and takes back what they have done to the list of the databases.
func (s *Set) Refuse(ctx context.Context, first *catalog.Committed, waiting []uint64, applied *catalog.AppliedGlobals) error {
	s.due.inFurther = false
	if s.due.census.Swap(false) {
		if err := s.refuseDatabases(ctx, first); err != nil {
			s.due.census.Store(true)
			return err
		}
	}
	for _, d := range s.All() {
		if !d.suspect.Load() {
			continue
		}
		if err := d.vet(ctx, func() error { return d.refuse(ctx, waiting, applied) }); err != nil {
			return err
		}
		d.suspect.Store(false)
	}
	return nil
}

func (d *Database) refuse(ctx context.Context, waiting []uint64, applied *catalog.AppliedGlobals) error {
	for _, xid := range waiting {
		changes, err := d.committed.Changes(ctx, []uint64{xid}, applied, false)
		if err == nil && changes {
			err = d.committed.End(ctx, []uint64{xid})
			d.setBack.Store(true)
			d.Log.Warn("terminated a session that changed the settings of a database: this region does not lead main, and sets the change back. Run the command through the gateway", "xid", xid)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
