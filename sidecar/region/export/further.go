package export

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"

	"quorate/replication/catalog"
	"quorate/replication/pgsession"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/snapshot"
)

// An image has the further databases that the first one records in the image's snapshot. A session in each holds a
// snapshot there. No database is dropped or renamed while it has a session, so such a command must end the
// session, and with it an image that has not read the database yet.

// heldDatabases are the sessions that hold the snapshots of further databases.
type heldDatabases struct {
	listed  []catalog.Database
	holders []*snapshot.Holder
}

var errDatabasesChange = errors.New("a database is being created, renamed, copied or dropped: try again")

// holdDatabases takes an ordinary snapshot of each further database.
func (x *Exporter) holdDatabases(ctx context.Context) (_ *heldDatabases, err error) {
	h := &heldDatabases{}
	conn, err := x.server.Connect(ctx, purpose.Databases)
	if err != nil {
		return nil, err
	}
	defer pgsession.Close(conn)
	if h.listed, err = catalog.Databases(ctx, conn); err != nil {
		return nil, err
	}
	if slices.ContainsFunc(h.listed, func(d catalog.Database) bool { return d.Released }) {
		return nil, errDatabasesChange
	}
	defer func() {
		if err != nil {
			h.release()
		}
	}()
	for _, d := range h.listed {
		holder, err := snapshot.Hold(ctx, x.server.In(d.Name).SuperuserDSN())
		if err != nil {
			return nil, fmt.Errorf("database %q: %w", d.Name, err)
		}
		if h.holders = append(h.holders, holder); holder.OID != d.OID {
			return nil, errDatabasesChange
		}
	}
	// A release that has begun meanwhile may have missed these sessions, and the client's command would fail on them.
	return h, h.check(ctx, conn)
}

// check returns an error unless a connection to the first database sees the databases that are held.
func (h *heldDatabases) check(ctx context.Context, first *pgx.Conn) error {
	seen, err := catalog.Databases(ctx, first)
	if err == nil && !slices.Equal(seen, h.listed) {
		return errDatabasesChange
	}
	return err
}

// align moves the snapshots to a later one of the first database.
func (h *heldDatabases) align(ctx context.Context, connString, snapshotName string) error {
	first, err := snapshot.Import(ctx, connString, snapshotName)
	if err != nil {
		return err
	}
	defer pgsession.Close(first)
	if err := h.check(ctx, first); err != nil {
		return err
	}
	for i, holder := range h.holders {
		if err := holder.Align(ctx, snapshotName, first); err != nil {
			return fmt.Errorf("database %q: %w", h.listed[i].Name, err)
		}
	}
	return nil
}

// further describes the snapshots for an image.
func (h *heldDatabases) further() (all []snapshot.Further) {
	for i, holder := range h.holders {
		all = append(all, holder.As(snapshot.FurtherDatabase{ID: h.listed[i].ID, Name: h.listed[i].Name}))
	}
	return all
}

func (h *heldDatabases) release() {
	for _, holder := range h.holders {
		holder.Release()
	}
}
