package catalog

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"

	"quorate/replication/entry"
	"quorate/replication/globals"
)

// Further is what a further database records about itself.
type Further struct {
	ID          entry.Database
	Since       entry.LSN // its stream has nothing to send that ends at or below this
	Publication string    // see pgserver.PublicationMark
}

// WriteFurther makes a database in which Quorate is installed a further one.
func WriteFurther(ctx context.Context, conn *pgx.Conn, f Further) error {
	err := bookkeeping(ctx, conn, func(tx pgx.Tx) error {
		_, err := tx.Exec(ctx, `INSERT INTO quorate.further (id, since, publication) VALUES ($1, $2::text::pg_lsn, $3)
			ON CONFLICT (id) DO UPDATE SET since = greatest(further.since, excluded.since), publication = excluded.publication`, f.ID.String(), f.Since.String(), f.Publication)
		return err
	})
	if err != nil {
		return fmt.Errorf("record where the database's stream begins: %w", err)
	}
	return nil
}

// ReadFurther returns what WriteFurther has written, or the zero value.
func ReadFurther(ctx context.Context, conn *pgx.Conn) (f Further, err error) {
	var id string
	err = conn.QueryRow(ctx, "SELECT id, since::text, publication FROM quorate.further").Scan(&id, &f.Since, &f.Publication)
	if errors.Is(err, pgx.ErrNoRows) {
		return Further{}, nil
	}
	if err != nil {
		return f, fmt.Errorf("read where the database's stream begins: %w", err)
	}
	return f, f.ID.UnmarshalText([]byte(id))
}

// ApplyFurtherGlobals is ApplyGlobals for the State that a further database has sent. It drops and renames no role.
// What REASSIGN OWNED has given away in this database alone is given back.
func ApplyFurtherGlobals(ctx context.Context, conn globals.Conn, content []byte) (globals.Outcome, error) {
	want, err := globals.Decode(content)
	if err != nil {
		return globals.Outcome{}, err
	}
	known := globals.Known{Installed: true}
	var given []givenHere
	err = conn.QueryRow(ctx, `SELECT ARRAY(SELECT e.evtname::text FROM pg_catalog.pg_event_trigger e WHERE e.evtname !~ '^[!~]quorate'),
		(SELECT coalesce(jsonb_agg(g), '[]') FROM quorate.given_here() g)`).Scan(&known.EventTriggers, &given)
	if err != nil {
		return globals.Outcome{}, fmt.Errorf("read the event triggers and owners of the database: %w", err)
	}
	outcome, err := globals.Apply(ctx, conn, want, known)
	if err == nil {
		err = giveBack(ctx, conn, given, &outcome)
	}
	if err != nil {
		return outcome, err
	}
	// Roles, reassignments and indexes must not be repeated.
	_, err = conn.Exec(ctx, `WITH kept AS (UPDATE quorate.further SET applied = $1::text::jsonb - '{roles,memberships,reassigned,indexes}'::text[])
		SELECT quorate.keep_globals_of(), quorate.record_roles(NULL, NULL)`, string(content))
	if err != nil {
		return outcome, fmt.Errorf("record the settings of the database: %w", err)
	}
	return outcome, nil
}

// SetBackFurtherGlobals applies the last such State again, unless this region has sent one since.
func SetBackFurtherGlobals(ctx context.Context, conn *pgx.Conn) (outcome globals.Outcome, err error) {
	err = bookkeeping(ctx, conn, func(tx pgx.Tx) error {
		var content []byte
		if err := tx.QueryRow(ctx, "SELECT (SELECT applied::text FROM quorate.further)").Scan(&content); err != nil || content == nil {
			return err
		}
		outcome, err = ApplyFurtherGlobals(ctx, tx, content)
		return err
	})
	return outcome, err
}
