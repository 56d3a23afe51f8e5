package region

import (
	"context"
	"errors"

	"github.com/jackc/pgx/v5"

	"quorate/sidecar/cluster"
	"quorate/sidecar/pgserver"
)

// recordDiscontinuity notes for the backups that the cluster's only database is kept, although it
// may not follow from the log.
func (r *Region) recordDiscontinuity() error {
	chosen := cluster.FormerSlots{}
	for _, s := range r.shards.All() {
		chosen[s.GroupID()], _ = s.Group().Chosen()
	}
	return cluster.DiscontinuityFile{DataDir: r.cfg.DataDir, ClusterID: r.clusterID}.Record(chosen)
}

// renewSlot is RenewSlot of the server. The discontinuity is recorded first, because the new slot
// leaves no trace of it.
func (r *Region) renewSlot(ctx context.Context, db *pgserver.Server, conn *pgx.Conn, st pgserver.State) (why, err error) {
	if _, err := db.RequireSlot(ctx, conn, st); !errors.Is(err, pgserver.ErrReplace) {
		return nil, err
	}
	if err := r.recordDiscontinuity(); err != nil {
		return nil, err
	}
	return db.RenewSlot(ctx, conn, st)
}
