package recovery

import (
	"context"
	"errors"
	"strconv"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/sidecar/checks/doubt"
	"quorate/sidecar/cluster"
	"quorate/sidecar/cluster/role"
	"quorate/sidecar/operator/recovery/merge"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/tick"
)

// candidate describes a database that is to be adopted.
type candidate struct {
	Position pgserver.Adoption // of replay
	Unplaced bool              // the server has lost that position, as in pg_upgrade
	Defect   role.Defect
	Intact   bool // see cluster.Intact
	// Restored says that its only defect is that its whole server was set back, with its position of replay.
	Restored bool
	// Doubtful counts its own commits in its region's log that it has not replayed, and may lack. It is 0 if it is intact.
	Doubtful uint64
	HasLed   bool                 // see package doubt
	Apart    []paxosgroup.GroupID // the shards whose own logs order their commits

	kept entry.LSN // it has its own commits up to here; 0: that is not known
}

var errUnadopted = errors.New("an earlier recovery has chosen it, and its sidecar has not completed that: start its server")

// notAccepting is the SQLSTATE of a database that is closed.
const notAccepting = "55000"

// isUnsound reports whether this region's database is known to be defective or empty.
func (r *Region) isUnsound(ctx context.Context, id *cluster.Identity) bool {
	if id.Defective() != role.NoDefect {
		return true
	}
	if part := r.running(); part != nil { // an empty database is closed, so only a frozen region looks into it
		return part.AwaitsCopy()
	}
	_, err := r.examine(ctx, id)
	return errors.Is(err, errUnseeded)
}

// examine describes this region's database, also while that is closed because of a defect.
func (r *Region) examine(ctx context.Context, id *cluster.Identity) (*candidate, error) {
	if id.Adoption != nil {
		return nil, errUnadopted
	}
	r.examining.Lock()
	defer r.examining.Unlock()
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
	now, err := pgserver.ReadMark(ctx, conn, c.Position.Former)
	if err != nil {
		return nil, err
	}
	c.Intact, c.Restored = id.IsIntact(now, started), id.OnlyRestored()
	if id.Server != nil {
		if why := id.Server.Differs(now); why != nil { // the sidecar may not have connected since
			c.Restored = errors.Is(why, pgserver.ErrRestored) && (c.Restored || c.Defect != role.Shortfall)
			c.Defect = role.Shortfall
		}
		if c.kept, err = keptUpTo(ctx, conn, id.Server.Timeline, now.Timeline); err != nil {
			return nil, err
		}
	}
	for _, shard := range id.Shards {
		if shard.Apart {
			c.Apart = append(c.Apart, paxosgroup.GroupID(shard.Number))
		}
	}
	return c, nil
}

// keptUpTo returns where a server that is on another timeline now has left the former one; 0 if that is not known.
func keptUpTo(ctx context.Context, conn *pgx.Conn, former, now string) (entry.LSN, error) {
	timeline, err := strconv.ParseUint(former, 16, 32)
	if err != nil || former == now {
		return 0, nil
	}
	var fork string
	err = conn.QueryRow(ctx, `SELECT coalesce((regexp_match(pg_read_file('pg_wal/' || $1 || '.history', 0, 1048576, true), '(?n)^' || $2 || '\t([0-9A-F]+/[0-9A-F]+)'))[1], '0/0')`,
		now, strconv.FormatUint(timeline, 10)).Scan(&fork)
	if err != nil {
		return 0, err
	}
	return pglogrepl.ParseLSN(fork)
}

// countDoubtful sets Doubtful. It reads this region's logs.
func (r *Region) countDoubtful(c *candidate) error {
	r.working.Lock()
	defer r.working.Unlock()
	_, log := r.now()
	if log == nil {
		return errStarting
	}
	stored, err := log.Stored()
	of := countedFor{c.Position.Former, c.Position.First, stored[merge.Main].Chosen, c.kept}
	if r.counted == of { // a region that tries to adopt its database asks every few seconds
		c.Doubtful = r.doubtful
		return err
	}
	for g, now := range stored {
		replayed := c.Position.Shards[g]
		if g == merge.Main {
			replayed = c.Position.First
		}
		count := func(slot paxosgroup.Slot, e paxosgroup.Entry) {
			if slot > replayed && c.mayLack(e) {
				c.Doubtful++
			}
		}
		for _, a := range now.Accepted { // a commit is acknowledged before the log records that it is chosen
			count(a.Slot, a.Entry)
		}
		counter := merge.Scanner{Visit: func(entries []paxosgroup.Delivered) {
			for _, d := range entries {
				if d.Verdict == paxosgroup.Effective {
					count(d.Slot, d.Entry)
				}
			}
		}}
		if err == nil {
			_, err = counter.Scan(now, log.Group(g))
		}
	}
	if err == nil {
		r.counted, r.doubtful = of, c.Doubtful
	}
	return err
}

// mayLack reports whether an entry is a commit of this database that a restore may have taken from it.
func (c *candidate) mayLack(e paxosgroup.Entry) bool {
	if e.Kind != paxosgroup.KindData || e.Incarnation != c.Position.Former {
		return false
	}
	p, err := entry.Decode(e.Payload)
	return err == nil && (p.Type == entry.TypeTransaction || p.Type == entry.TypeCommit) && p.Header.EndLSN > c.kept
}

// countedFor is what decides the result of countDoubtful.
type countedFor struct {
	incarnation      paxosgroup.Incarnation
	replayed, chosen paxosgroup.Slot
	kept             entry.LSN
}

// closeAgain closes a database that was open to superusers alone, unless it has been repaired or replaced meanwhile.
func (r *Region) closeAgain(ctx context.Context) {
	if id, _ := r.cfg.Member.Current(); id.Defective() == role.NoDefect && !r.apart {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), databaseWithin)
	defer cancel()
	if err := r.cfg.Database.RefuseConnections(ctx); err != nil {
		r.cfg.Logger.Warn("cannot close the database to superusers again", "err", err)
	}
}
