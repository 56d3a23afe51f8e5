package pgserver

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/replication/catalog"
	"quorate/replication/ownname"
)

// OwnSlots returns the replication slots that sidecars have in the replicated database, and
// whether that is open to clients.
func (db *Server) OwnSlots(ctx context.Context) (slots []string, open bool, err error) {
	err = db.atDoor(ctx, func(tx pgx.Tx, d doorway) error {
		open = d.open && !d.ajar
		return tx.QueryRow(ctx, `SELECT ARRAY(SELECT slot_name::text FROM pg_replication_slots WHERE database = $1 AND slot_name ~ '`+ownname.LastingSlot+`')`, db.base.Database).Scan(&slots)
	})
	if errors.Is(err, pgx.ErrNoRows) { // there is no such database
		return nil, false, nil
	}
	if err != nil {
		return nil, false, fmt.Errorf("find out whose server this is: %w", err)
	}
	return slots, open, nil
}

// RequireOwner returns an error if the replicated database, to which conn leads, belongs to
// another region, or to another cluster unless clusterID is empty. A backup belongs to none: it has
// no replication slot.
func (db *Server) RequireOwner(ctx context.Context, conn *pgx.Conn, clusterID, region string) error {
	id, err := catalog.ReadIdentity(ctx, conn)
	if errors.Is(err, catalog.ErrNotInstalled) || err == nil && id.Region == region && (clusterID == "" || id.ClusterID == clusterID) {
		return nil
	}
	if err != nil {
		return err
	}
	if restored, err := Restored(ctx, conn); err != nil || restored {
		return err
	}
	owner := "region " + id.Region
	if clusterID != "" && id.ClusterID != clusterID {
		owner += " of another cluster, " + id.ClusterID
	}
	return db.BelongsTo(owner)
}

// ErrForeignServer matches the errors of BelongsTo. Its text is their beginning.
var ErrForeignServer = errors.New("the PostgreSQL server")

// BelongsTo returns the error that the server is not this region's.
func (db *Server) BelongsTo(owner string) error {
	_, address := pgconn.NetworkAddress(db.base.Host, db.base.Port)
	return fmt.Errorf("%w at %s belongs to %s, and was left as it is: correct postgres.dsn in region.yaml, and restart the sidecar. "+
		"Only if no other sidecar is to use that server, run quorate uninstall", ErrForeignServer, address, owner)
}
