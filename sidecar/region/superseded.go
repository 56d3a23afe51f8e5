package region

import (
	"context"
	"slices"
	"time"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/pgsession"
	"quorate/replication/preflight"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/sidecar/status/admin"
)

// supersededWithin bounds the questions of closeIfSuperseded. A COMMIT that waits for the sidecar may hold a lock that they need.
const supersededWithin = 3 * time.Second

// closeIfSuperseded closes the database of a former leader of main before the sidecar begins its start, which takes seconds.
// The database may hold commits that the cluster lacks, and opens when the region has settled or was repaired. While no
// other region has taken over it stays open, because its commits may still become effective.
func (r *Region) closeIfSuperseded(ctx context.Context, db *pgserver.Server) (closed bool, err error) {
	if !r.doubt.HasLed() || r.main.Alone() || r.main.Group().Status().Role == paxosgroup.Leader {
		return false, nil
	}
	leader := r.supersededBy(ctx, db)
	if leader == "" {
		return false, nil
	}
	r.log.Info("another region has taken over: closing the database until it is known whether it needs a repair", "leader", leader)
	return true, db.ShutOut(ctx)
}

// supersededBy returns the region that takes main's writes in a term of which the database knows nothing. It returns none after
// an error, which the start then meets and reports too, and none for an unfit server, which an operator has to get into.
func (r *Region) supersededBy(ctx context.Context, db *pgserver.Server) string {
	ctx, cancel := context.WithTimeout(ctx, supersededWithin)
	defer cancel()
	conn, err := db.Connect(ctx, purpose.SetUp)
	if err != nil {
		return ""
	}
	defer pgsession.Close(conn)
	// A region that has settled has closed its fence with the ballot of its successor.
	st := r.main.Group().Status()
	fence, err := catalog.ReadFence(ctx, conn, r.main.Name())
	led := paxosgroup.Ballot{Counter: uint64(fence.Counter), Replica: paxosgroup.ReplicaID(fence.Replica)}
	if err != nil || led.Replica != st.ID {
		return ""
	}
	regions := r.others.Status(ctx, admin.RegionStatus{Name: r.cfg.Region}, r.clusterID, st.Membership, true).Regions
	i := slices.IndexFunc(regions, func(other admin.RegionStatus) bool { return other.Leads() && other.Writable && led.Less(other.Ballot) })
	if i < 0 || db.Check(ctx, conn, preflight.CheckOptions{Guarded: true, InService: true}, func(preflight.Problem) {}) != nil {
		return ""
	}
	return regions[i].Name
}
