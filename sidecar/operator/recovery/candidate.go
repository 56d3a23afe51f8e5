package recovery

import (
	"context"
	"errors"
	"time"

	"quorate/paxosgroup"
	"quorate/sidecar/checks/doubt"
	"quorate/sidecar/cluster"
	"quorate/sidecar/cluster/role"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/tick"
)

// candidate describes a database that is to be adopted.
type candidate struct {
	Position pgserver.Adoption // of replay
	Unplaced bool              // the server has lost that position, as in pg_upgrade
	Defect   role.Defect
	Intact   bool                 // see cluster.Intact
	HasLed   bool                 // see package doubt
	Apart    []paxosgroup.GroupID // the shards whose own logs order their commits
}

var errUnadopted = errors.New("an earlier recovery has chosen it, and its sidecar has not completed that: start its server")

// notAccepting is the SQLSTATE of a database that is closed.
const notAccepting = "55000"

// examine describes this region's database, also while that is closed because of a defect.
func (r *Region) examine(ctx context.Context, id *cluster.Identity) (*candidate, error) {
	if id.Adoption != nil {
		return nil, errUnadopted
	}
	ctx, cancel := context.WithTimeout(ctx, databaseWithin)
	defer cancel()
	for {
		c, err := r.examineOnce(ctx, id)
		// A region that tries to repair its databases closes them after each attempt.
		if !pgserver.IsCode(err, notAccepting) || tick.Sleep(ctx, 10*retryEvery) != nil {
			return c, err
		}
	}
}

func (r *Region) examineOnce(ctx context.Context, id *cluster.Identity) (c *candidate, err error) {
	db := r.cfg.Database
	c = &candidate{Defect: id.Defective(), HasLed: doubt.New(r.cfg.Region.DataDir).HasLed()}
	if c.Defect != role.NoDefect || r.apart { // otherwise the region itself may open it meanwhile
		shut, err := db.OpenForSession(ctx)
		if err != nil {
			return nil, err
		}
		if shut {
			defer r.closeAgain(ctx)
		}
	}
	conn, err := db.Connect(ctx, purpose.Recovery)
	if err != nil {
		return nil, err
	}
	defer conn.Close(context.WithoutCancel(ctx))
	var started time.Time
	if err := conn.QueryRow(ctx, "SELECT pg_postmaster_start_time()").Scan(&started); err != nil {
		return nil, err
	}
	if c.Position, err = r.position(ctx, conn, id); err != nil {
		return nil, err
	}
	if err := conn.QueryRow(ctx, "SELECT pg_replication_origin_oid($1) IS NULL", pgserver.InstanceName(c.Position.Former)).Scan(&c.Unplaced); err != nil {
		return nil, err
	}
	c.Intact = id.Intact.Holds(c.Position.Former, started)
	for _, shard := range id.Shards {
		if shard.Apart {
			c.Apart = append(c.Apart, paxosgroup.GroupID(shard.Number))
		}
	}
	return c, nil
}

// closeAgain closes a database that was open to superusers alone.
func (r *Region) closeAgain(ctx context.Context) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), databaseWithin)
	defer cancel()
	if err := r.cfg.Database.RefuseConnections(ctx); err != nil {
		r.cfg.Logger.Warn("cannot close the database to superusers again", "err", err)
	}
}
