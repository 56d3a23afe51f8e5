package restore

import (
	"context"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"

	"quorate/backup"
	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/replication/globals"
	"quorate/replication/pgsession"
)

// Roles travel in the States of the first database. A further database gets these too, for their roles alone, unless
// the first database is restored with it and changes the server's roles. Its own States have its owner, grants,
// settings and event triggers.

// needsRoles reports whether l is a further database that is given the first one's States.
func (l *Loaded) needsRoles() bool {
	return l.Database.ID != entry.FirstDatabase && !(l.cfg.Roles && l.cfg.Databases.All)
}

// rolesAt returns the first database's State after a slot of main's log.
func (p *Plan) rolesAt(slot paxosgroup.Slot) (globals.State, error) {
	state, err := globals.Decode(p.imageRoles)
	for _, at := range upTo(p.mentions.roles, slot) {
		if err != nil {
			break
		}
		err = p.messages(at, entry.GlobalsPrefix, func(content []byte) error {
			next, err := globals.Decode(content)
			if err == nil && next.Only != nil {
				next = state.With(next)
			}
			state = next
			return err
		})
	}
	state.Renamed, state.Dropped, state.Reassigned, state.Indexes, state.EventTriggers = nil, nil, nil, nil, nil
	return state, err
}

// readRoles finds the roles that the cluster had when the image of a further database was taken.
func (l *Loaded) readRoles() (err error) {
	l.roles, err = l.Plan.rolesAt(l.start()[backup.MainGroup])
	return err
}

// bringRoles gives the server these roles, before the image is loaded.
func (l *Loaded) bringRoles(ctx context.Context) error {
	conn, err := l.Connect(ctx)
	if err != nil {
		return err
	}
	defer pgsession.Close(conn)
	if !l.cfg.Roles {
		return createRoles(ctx, conn, l.roles)
	}
	want := l.roles
	want.RolesOnly = true
	return pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
		outcome, err := globals.Apply(ctx, tx, want, globals.Known{})
		for _, p := range outcome.Problems {
			l.Notes = append(l.Notes, p.String())
		}
		return err
	})
}

// applyOwn is the handler of a State that a further database has sent. Unlike catalog.ApplyFurtherGlobals it gives
// nothing back, because objects may have gone to the new name of a role.
func (k *roleKeeper) applyOwn(ctx context.Context, conn *pgx.Conn, content []byte) error {
	want, err := globals.Decode(content)
	if err != nil {
		return err
	}
	kept, err := k.recall(ctx, conn)
	if err != nil {
		return err
	}
	var known globals.Known
	if err := conn.QueryRow(ctx, "SELECT ARRAY(SELECT evtname::text FROM pg_catalog.pg_event_trigger WHERE evtname !~ '^[!~]quorate')").Scan(&known.EventTriggers); err != nil {
		return fmt.Errorf("list the event triggers: %w", err)
	}
	var outcome globals.Outcome
	apply := func() (err error) {
		outcome, err = globals.Apply(ctx, conn, want, known)
		return err
	}
	if k.carry {
		err = apply()
	} else if err = createRoles(ctx, conn, want); err == nil {
		ofRole := func(s globals.Setting) bool { return s.Role != nil }
		kept.State.Memberships = append(kept.State.Memberships, want.Memberships...) // until the first database's next State
		want.Roles, want.Memberships = nil, nil
		want.Settings, want.QuorateSettings = slices.DeleteFunc(want.Settings, ofRole), slices.DeleteFunc(want.QuorateSettings, ofRole)
		err = withinDatabase(ctx, conn, apply)
	}
	if err != nil {
		return err
	}
	kept.OwnNotes = nil
	for _, p := range outcome.Problems {
		kept.OwnNotes = append(kept.OwnNotes, p.String())
	}
	return remember(ctx, conn, stepRoles, kept)
}
