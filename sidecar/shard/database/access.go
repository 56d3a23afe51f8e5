package database

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/replication/globals"
	"quorate/replication/pgsession"
	"quorate/replication/sqltext"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/tick"
)

// The sidecar must be able to enter each further database at any time, or the region stops for all of them. So the
// gateway refuses a connection limit that would keep it out, and the vetting takes back one that has come another way.
//
// ALLOW_CONNECTIONS false keeps its meaning: the leader adds a setting to the database before it confirms that command.
// The setting makes the other regions close the database too, and lets package pgsession enter it.

// PrepareChange precedes a client's ALTER DATABASE. It returns why a further database cannot have some options, as a
// *pgconn.PgError. If the database is closed, the sidecar's logins there wait until end is called, which is nil otherwise.
func (s *Set) PrepareChange(ctx context.Context, name string, a sqltext.AccessOptions) (end func(), err error) {
	s.mu.Lock()
	record, further := s.named(name)
	s.mu.Unlock()
	if !further {
		return nil, nil
	}
	conn, err := s.cfg.Server.ConnectToServer(ctx, purpose.Databases)
	if err != nil {
		return nil, err
	}
	defer func() {
		if end == nil {
			pgsession.Close(conn)
		}
	}()
	a.Closed = false // only a new database must admit connections
	if err := checkAccess(ctx, conn, name, a); err != nil {
		return nil, err
	}
	if closed, err := pgsession.IsClosedByOwner(ctx, conn, name); !closed {
		return nil, err
	}
	s.awaitSessions(ctx, record.ID)
	return pgsession.HoldLogins(ctx, conn, name)
}

// sessionsWithin bounds awaitSessions.
const sessionsWithin = 5 * time.Second

// awaitSessions returns when the sessions of a database that were ended have been replaced. The commit that alters a
// closed database waits for them, and its lock would keep them out. If this fails, that commit's session may be ended.
func (s *Set) awaitSessions(ctx context.Context, id entry.Database) {
	d, now := s.WithID(id), s.standing()
	if d == nil || !now.Writable {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, sessionsWithin)
	defer cancel()
	defer context.AfterFunc(s.ended, cancel)()
	first, err := s.cfg.Server.Connect(ctx, purpose.Databases)
	if err != nil {
		return
	}
	defer pgsession.Close(first)
	if s.drain(ctx, first, now.Proposing) == nil { // that needs every stream
		_ = d.vet(ctx, func(*catalog.Committed) error { return nil }) // it replaces the other sessions
	}
}

func checkAccess(ctx context.Context, conn *pgx.Conn, name string, a sqltext.AccessOptions) (err error) {
	p := catalog.PresentDatabase{Name: name, Closed: a.Closed}
	if a.Limited {
		if p.Cramped, err = catalog.Cramps(ctx, conn, a.Limit); err != nil {
			return err
		}
	}
	return lockOutRefusal(p)
}

// lockOutRefusal returns nil for a database that lets the sidecar in.
func lockOutRefusal(p catalog.PresentDatabase) error {
	switch {
	case p.Closed:
		return refusal("0A000", "Create it first, and close it with ALTER DATABASE.",
			"cannot replicate database %q if it allows no connections", p.Name)
	case p.Cramped:
		return refusal("0A000", "The limit holds for the sidecar too, whose role is no superuser. Limit the roles of clients instead.",
			"cannot replicate database %q with a connection limit below %d", p.Name, globals.SidecarSessionsMax)
	}
	return nil
}

// vetAccess deals with commands that have closed, opened or cramped a further database. The leader replicates the first two.
// Otherwise the command is set back, and its session ends.
func (s *Set) vetAccess(ctx context.Context, first *catalog.Committed, v *survey, leads bool) error {
	if slices.ContainsFunc(v.Present, func(p catalog.PresentDatabase) bool { return p.Closed && p.Name == s.cfg.Server.DatabaseName() }) {
		return nil // the sidecar closes all databases in one transaction, and will open them all
	}
	for _, p := range v.Present {
		if !v.IsFurther(p.OID) {
			continue
		}
		if p.Ajar {
			wake(s.ajar)
		}
		if p.Ajar && p.Marked && len(v.waiting) > 0 { // the sidecar's login is about to close it again, whatever a client has set
			if _, err := first.EndWaitingWriter(ctx, v.waiting, p); err != nil {
				return fmt.Errorf("end a command on database %s, which the sidecar is entering: %w", p.Name, err)
			}
		}
		if p.Ajar || p.Closed == p.Marked && !p.Cramped {
			continue
		}
		if leads && !p.Cramped {
			if err := markClosed(ctx, first, v, p); err == nil {
				s.suspect(p.OID)
				continue
			} else if !catalog.IsLocked(err) {
				return fmt.Errorf("record whether database %s is closed: %w", p.Name, err)
			}
		}
		if err := first.UndoLockOut(ctx, v.waiting, p); err != nil {
			return fmt.Errorf("set the access to database %s: %w", p.Name, err)
		}
		if leads || len(v.waiting) > 0 { // otherwise replay has changed the setting
			s.cfg.Logger.Warn("a command has changed who may connect to a database, and is set back: see docs/guides/databases.md", "database", p.Name)
		}
	}
	return nil
}

// ajarPause is how long a login has to close a database itself, and the pause between two looks after that.
const ajarPause = time.Second

// closeLeftAjar closes the databases that logins have left ajar, until ctx ends.
func (s *Set) closeLeftAjar(ctx context.Context) {
	for logged := ""; ; {
		select {
		case <-ctx.Done():
			return
		case <-s.ajar:
		}
		if tick.Sleep(ctx, ajarPause) != nil {
			return
		}
		inUse, err := s.cfg.Server.CloseLeftAjar(ctx)
		if inUse || err != nil {
			wake(s.ajar)
		}
		if err != nil && ctx.Err() == nil && !catalog.IsLocked(err) && err.Error() != logged {
			logged = err.Error()
			s.cfg.Logger.Warn("cannot restore the connection limit of a database, retrying", "err", err)
		}
	}
}

// markClosed is catalog.MarkClosed also beside a waiting commit that has changed the database or its settings, which can
// make it fail in several ways. That commit's session ends, and all of its transaction stays.
func markClosed(ctx context.Context, first *catalog.Committed, v *survey, p catalog.PresentDatabase) error {
	if !p.Locked {
		if err := catalog.MarkClosed(ctx, first.Exporter, p); err == nil || first.Exporter.IsClosed() {
			return err
		}
	}
	if _, err := first.EndWaitingWriter(ctx, v.waiting, p); err != nil {
		return err
	}
	return catalog.MarkClosed(ctx, first.Exporter, p)
}

// suspect has the state of a database sent before the next confirmation.
func (s *Set) suspect(oid uint32) {
	for _, d := range s.Further() {
		if d.OID == oid {
			d.suspect.Store(true)
		}
	}
}
