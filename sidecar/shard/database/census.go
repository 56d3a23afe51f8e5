package database

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/catalog"
	"quorate/replication/preflight"
	"quorate/tick"
)

// creates reports whether a new database becomes a further one.
func (s *Set) creates() bool { return s.cfg.Unfit == "" }

// IsLocal reports whether a database of this name, if it is no further one, stays in this region.
func (s *Set) IsLocal(name string) bool {
	return catalog.AlwaysLocal(name, s.cfg.Server.Scratch()) || !s.creates() || !s.local.known() || s.local.has(name)
}

// Guard is pgserver.Server.Guard for the local databases.
func (s *Set) Guard(ctx context.Context, templates bool) ([]preflight.Problem, error) {
	unlock, err := s.lockLocal(ctx)
	if err != nil {
		return nil, err
	}
	defer unlock()
	return s.cfg.Server.Guard(ctx, templates, s.IsLocal)
}

func (s *Set) lockLocal(ctx context.Context) (unlock func(), err error) {
	select {
	case s.guarding <- struct{}{}:
		return func() { <-s.guarding }, nil
	case <-ctx.Done():
		return nil, fmt.Errorf("wait for other work on the local databases: %w", ctx.Err())
	}
}

// survey is a census with the commits that it includes.
type survey struct {
	catalog.Census
	waiting []uint64
	unknown []catalog.PresentDatabase // neither further, nor local, nor that of an Arrival
}

// creator returns the waiting commit that has made a database; none if its session did not wait, or is gone.
func (v *survey) creator(p catalog.PresentDatabase) []uint64 {
	return slices.DeleteFunc(slices.Clone(v.waiting), func(xid uint64) bool { return uint32(xid) != p.Writer })
}

// takeSurvey lists the databases as they will be when the waiting commits have returned.
func takeSurvey(ctx context.Context, first *catalog.Committed) (v survey, err error) {
	if v.waiting, err = first.Waiting(ctx, nil); err == nil {
		v.Census, err = first.Census(ctx, v.waiting)
	}
	return v, err
}

// survey also finds the unknown ones, keeps the local list current, and drops what unfinished creations have left.
func (s *Set) survey(ctx context.Context, first *catalog.Committed) (v survey, err error) {
	if !s.creates() {
		return v, nil
	}
	if v, err = takeSurvey(ctx, first); err != nil {
		return v, err
	}
	var local []string
	var known []uint32
	for _, p := range v.Present {
		if !v.IsFurther(p.OID) {
			if arrives, err := s.belongsToArrival(ctx, first.Exporter, p); err != nil {
				return v, err
			} else if arrives {
				continue
			}
		}
		switch {
		case s.local.has(p.Name): // also while it is being made a further one
			local = append(local, p.Name)
		case p.Name == s.cfg.Server.DatabaseName() || v.IsFurther(p.OID) || catalog.AlwaysLocal(p.Name, s.cfg.Server.Scratch()):
		case p.Locked || slices.Contains(s.due.known, p.OID) || !s.local.known() && len(v.creator(p)) == 0: // a local one under a new name, or from before the log level
			local = append(local, p.Name)
		case s.due.known == nil && len(v.creator(p)) == 0 && !s.unanswered.has(unansweredKey(p)) && s.cfg.Server.WasScratch(ctx, first.Exporter, p.Name):
			// The patterns change only at a start, so only the first survey asks.
			local = append(local, p.Name)
		default:
			v.unknown = append(v.unknown, p)
			continue
		}
		known = append(known, p.OID)
	}
	s.due.known = known
	if err := s.local.keep(local); err != nil {
		return v, err
	}
	err = s.dropUnanswered(ctx, first, &v)
	return v, err
}

// announceDatabases sends what has become of released databases, and makes new ones further ones. It reports whether it has sent anything.
func (s *Set) announceDatabases(ctx context.Context, first *catalog.Committed) (sent bool, err error) {
	v, err := s.survey(ctx, first)
	if err == nil {
		err = s.vetAccess(ctx, first, &v, true)
	}
	if err != nil {
		return false, err
	}
	if sent, err = s.announceReleased(ctx, first, &v); err != nil {
		return sent, err
	}
	if err := s.freeScratchCopies(ctx, first, &v); err != nil {
		return sent, err
	}
	for _, p := range v.unknown {
		if err := s.admit(ctx, first, &v, p); err != nil {
			return true, err
		}
		sent = true
	}
	return sent, nil
}

// announceReleased sends which released databases were dropped or renamed.
func (s *Set) announceReleased(ctx context.Context, first *catalog.Committed, v *survey) (sent bool, err error) {
	var renamed []renaming
	for _, record := range v.Recorded {
		switch present := v.WithOID(record.OID); {
		case !record.Released: // its stream keeps every client from dropping or renaming it
		case present == nil:
			sent, err = true, s.announceDrop(ctx, first.Exporter, record)
		case present.Name == record.Name:
		case catalog.AlwaysLocal(present.Name, nil):
			if err = first.EndLockers(ctx, record.OID); err == nil {
				err = s.renameBack(ctx, first.Exporter, present.Name, record.Name)
			}
		default:
			renamed = append(renamed, renaming{record, present.Name})
		}
		if err != nil {
			return sent, err
		}
	}
	if len(renamed) == 0 {
		return sent, nil
	}
	return true, s.announceRenamings(ctx, first.Exporter, renamed)
}

func (s *Set) announceDrop(ctx context.Context, first *pgx.Conn, record catalog.Database) error {
	err := s.record(ctx, first, catalog.DatabaseChange{Step: catalog.DatabaseDropped, ID: record.ID, Name: record.Name},
		func(tx pgx.Tx) error { return catalog.ForgetDatabase(ctx, tx, s.instance, record) })
	if err == nil {
		s.cfg.Logger.Info("database dropped", "database", record.Name)
		s.noteRecord(catalog.Database{ID: record.ID})
		s.wantTidy()
	}
	return err
}

// record commits a change to the log, together with its effect on the first database's list.
func (s *Set) record(ctx context.Context, conn *pgx.Conn, change catalog.DatabaseChange, effect func(pgx.Tx) error) error {
	return pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
		if err := effect(tx); err != nil {
			return err
		}
		return catalog.SendDatabaseChange(ctx, tx, change)
	})
}

// refuseDatabases takes back what was done to the list of the databases in a region that follows.
func (s *Set) refuseDatabases(ctx context.Context, first *catalog.Committed) error {
	v, err := s.survey(ctx, first)
	if err == nil {
		err = s.vetAccess(ctx, first, &v, false)
	}
	if err != nil {
		return err
	}
	for _, record := range v.Recorded {
		if present := v.WithOID(record.OID); !record.Released || present != nil && present.Name == record.Name {
			continue
		}
		// The leadership was lost before the command reached the log. Without the release, the next connection mends that.
		record.Released = false
		if err := errors.Join(first.EndLockers(ctx, record.OID), catalog.UpdateDatabase(ctx, first.Exporter, record)); err != nil {
			return err
		}
		err := fmt.Errorf("database %s was dropped or renamed while another region took over", record.Name)
		s.fail(err)
		return err
	}
	for _, p := range v.unknown {
		why := errors.New("this region does not lead main: run the command through the gateway")
		if err := s.reject(ctx, first, &v, p, why); err != nil {
			return err
		}
	}
	return nil
}

// reject ends the session that waits for the creation of a database, and removes that. If no session waits, as after a
// crash, the database may have been used. It is then kept under another name, unless it is empty.
func (s *Set) reject(ctx context.Context, first *catalog.Committed, v *survey, p catalog.PresentDatabase, why error) error {
	s.cfg.Logger.Warn("a new database cannot be replicated, and is put aside", "database", p.Name, "oid", p.OID, "reason", why)
	if len(v.creator(p)) > 0 {
		return s.discard(ctx, first, v, p)
	}
	// The renaming ends its sessions, so that all their commits are visible.
	return s.putAside(ctx, first.Exporter, p.Name, p.OID, catalog.RejectedPrefix)
}

// discard has a database dropped whose creation was never acknowledged, and ends its creator's session if that waits.
func (s *Set) discard(ctx context.Context, first *catalog.Committed, v *survey, p catalog.PresentDatabase) error {
	if creator := v.creator(p); len(creator) > 0 {
		if err := first.End(ctx, creator); err != nil {
			return err
		}
	}
	return s.putAside(ctx, first.Exporter, p.Name, p.OID, catalog.OldPrefix)
}

// putAside frees the name of a database. With catalog.OldPrefix the database is dropped once that has committed.
func (s *Set) putAside(ctx context.Context, conn *pgx.Conn, name string, oid uint32, prefix string) error {
	defer s.wantTidy()
	return s.cfg.Server.Rename(ctx, conn, name, prefix+strconv.FormatUint(uint64(oid), 10))
}

func (s *Set) wantTidy() { wake(s.untidy) }

func wake(worker chan<- struct{}) {
	select {
	case worker <- struct{}{}:
	default:
	}
}

// tidyRetry is the pause after a database could not be dropped.
const tidyRetry = 5 * time.Second

// tidy drops the databases that were put aside, until ctx ends. That waits for a checkpoint, so nothing waits for it.
func (s *Set) tidy(ctx context.Context) {
	for logged := ""; ; {
		select {
		case <-ctx.Done():
			return
		case <-s.untidy:
		}
		err := s.cfg.Server.DropPutAside(ctx)
		if err == nil || ctx.Err() != nil {
			continue
		}
		if err.Error() != logged {
			logged = err.Error()
			s.cfg.Logger.Warn("cannot drop a database that was put aside, retrying", "err", err)
		}
		if s.wantTidy(); tick.Sleep(ctx, tidyRetry) != nil {
			return
		}
	}
}
