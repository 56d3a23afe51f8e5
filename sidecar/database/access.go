package database

import (
	"context"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"

	"quorate/replication/catalog"
	"quorate/replication/globals"
	"quorate/replication/pgsession"
	"quorate/replication/sqltext"
	"quorate/sidecar/pgserver/purpose"
)

// The sidecar must be able to enter each further database at any time, or the region stops for all of them. So the
// gateway refuses a command that would keep it out, and the vetting takes back one that has come another way.

// CheckAccess returns why a further database cannot have some options, as a *pgconn.PgError.
func (s *Set) CheckAccess(ctx context.Context, name string, a sqltext.AccessOptions) error {
	s.mu.Lock()
	_, further := s.named(name)
	s.mu.Unlock()
	if !further {
		return nil
	}
	conn, err := s.cfg.Server.Connect(ctx, purpose.Databases)
	if err != nil {
		return err
	}
	defer pgsession.Close(conn)
	return checkAccess(ctx, conn, name, a)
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
		return refusal("0A000", "Revoke the privilege CONNECT from clients instead. To drop a database that is in use, run DROP DATABASE WITH (FORCE).",
			"cannot replicate database %q if it allows no connections", p.Name)
	case p.Cramped:
		return refusal("0A000", "The limit holds for the sidecar too, whose role is no superuser. Limit the roles of clients instead.",
			"cannot replicate database %q with a connection limit below %d", p.Name, globals.SidecarSessionsMax)
	}
	return nil
}

// undoLockOuts opens the further databases that a client has closed to the sidecar, and ends that client's session.
func (s *Set) undoLockOuts(ctx context.Context, first *catalog.Committed, v *survey) error {
	if slices.ContainsFunc(v.Present, func(p catalog.PresentDatabase) bool { return p.Closed && p.Name == s.cfg.Server.DatabaseName() }) {
		return nil // the sidecar closes all databases in one transaction, and will open them all
	}
	for _, p := range v.Present {
		if why := lockOutRefusal(p); why != nil && v.IsFurther(p.OID) {
			if err := first.UndoLockOut(ctx, v.waiting, p); err != nil {
				return fmt.Errorf("open database %s again: %w", p.Name, err)
			}
			s.cfg.Logger.Warn("a command would keep the sidecar out of a database, and is set back", "database", p.Name, "reason", why)
		}
	}
	return nil
}
