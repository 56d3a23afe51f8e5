package pgserver

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"

	"quorate/replication/ownname"
	"quorate/sidecar/postgres/pgserver/purpose"
)

// Unreadable says why clients find nothing in the replicated database that they should read;
// empty: they can read it. Callers may be strangers.
func (db *Server) Unreadable(ctx context.Context) (why string, err error) {
	ctx, cancel := forLookup(ctx)
	defer cancel()
	var d doorway
	var used bool
	err = db.withLogins(ctx, func(conn *pgx.Conn) error {
		if d, err = db.doorway(ctx, conn); err != nil {
			return err
		}
		// A database has the slot from when it is set up until it is replaced.
		return conn.QueryRow(ctx, `SELECT EXISTS (SELECT FROM pg_replication_slots WHERE database = $1 AND slot_name ~ '`+ownname.LastingSlot+`')`, db.base.Database).Scan(&used)
	})
	switch {
	case errors.Is(err, pgx.ErrNoRows): // the server says that there is no such database
		return "", nil
	case err != nil:
		return "", fmt.Errorf("look whether the database can be read: %w", err)
	case d.ownerClosed && !d.open && !d.ajar: // the server says that itself
		return "", nil
	case !d.open || d.ajar:
		return "its database is being repaired or seeded again", nil
	case used:
		return "", nil
	}
	// It has never been in service, or its slot is lost, or a new cluster begins with its tables.
	conn, err := db.Connect(ctx, purpose.Logins)
	if err != nil {
		return "", err
	}
	defer conn.Close(context.WithoutCancel(ctx))
	empty, err := db.Empty(ctx, conn)
	if err != nil || !empty {
		return "", err
	}
	return "it is being seeded, and its database is still empty", nil
}
