package region

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/sidecar/cluster"
	"quorate/sidecar/cluster/role"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/shard/database"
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

// keeps reports whether a database stays although its replication slot or its publication has a fault, so that
// commits may have gone unseen. A follower has made none. The only database stays whatever it has made, and the
// discontinuity is recorded first, because a new slot leaves no trace of it.
func (r *Region) keeps(member *cluster.Member, mark pgserver.Mark, serverStarted time.Time, fault error) (bool, error) {
	if r.main.Alone() {
		r.log.Warn("keeping the database, because no other region has one: what was committed unseen is not in the log", "reason", fault)
		return true, r.recordDiscontinuity()
	}
	return pgserver.SlotLost(fault) && r.onlyFollowed(member, mark, serverStarted), nil
}

// onlyFollowed reports whether the database has opened no fence since it settled, and was neither restored nor exchanged.
func (r *Region) onlyFollowed(member *cluster.Member, mark pgserver.Mark, serverStarted time.Time) bool {
	id, _ := member.Current()
	return !r.doubt.HasLed() && id.Defective() == role.NoDefect && id.IsIntact(mark, serverStarted)
}

// recogniseFurther returns a pgserver.ErrReplace if a further database was exchanged for a copy with the same oid. Otherwise it
// saves what shows that later. The only database stays, and the loss of its replication slot records the discontinuity.
func (c *connection) recogniseFurther(ctx context.Context, d *database.Database, conn *pgx.Conn, made bool) error {
	now, err := pgserver.ReadDirectory(ctx, conn)
	if err != nil {
		return err
	}
	id, _ := c.member.Current()
	if was := id.Directories[d.OID]; !made && !c.main.Alone() && was.Newer(now) {
		// Recovery from a crash makes a directory newer too. But it keeps the replication slot, which DROP DATABASE does not.
		_, err := d.Server.RequireNamedSlot(ctx, conn, d.SlotName())
		if was.Remade(now) || pgserver.SlotLost(err) {
			return fmt.Errorf("%w: %w", pgserver.ErrReplace, pgserver.ErrExchanged)
		}
		if err != nil {
			return err
		}
	}
	var present []uint32
	if err := conn.QueryRow(ctx, "SELECT array_agg(oid) FROM pg_database").Scan(&present); err != nil {
		return fmt.Errorf("list the databases: %w", err)
	}
	_ = c.member.Mark(func(id *cluster.Identity) { // HEALTH reports a data_dir that cannot be written, and the region goes on
		kept := map[uint32]pgserver.Directory{}
		for _, other := range present {
			if directory, known := id.Directories[other]; known {
				kept[other] = directory
			}
		}
		kept[d.OID], id.Directories = now, kept
	})
	return nil
}

// renewSlot makes a lost replication slot of the first database again, if the database stays.
func (r *Region) renewSlot(ctx context.Context, db *pgserver.Server, conn *pgx.Conn, member *cluster.Member, st pgserver.State, serverStarted time.Time) error {
	_, fault := db.RequireSlot(ctx, conn, st)
	if !pgserver.SlotLost(fault) {
		return fault
	}
	mark, err := pgserver.ReadMark(ctx, conn, st.Incarnation)
	if err != nil {
		return err
	}
	if kept, err := r.keeps(member, mark, serverStarted, fault); err != nil || !kept {
		return err
	}
	if _, err := db.RenewSlot(ctx, conn, st); err != nil {
		return err
	}
	r.log.Warn("made the replication slot again and kept the database", "reason", fault)
	return nil
}
