package region

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/replication/pgsession"
	"quorate/replication/preflight"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/sidecar/shard"
	"quorate/sidecar/status/admin"
	"quorate/tick"
)

// BlockClients closes the database to clients and terminates their sessions.
func (c *connection) BlockClients(ctx context.Context, s *shard.Shard) error {
	c.region.accessMu.Lock()
	defer c.region.accessMu.Unlock()
	defer c.discardDoubtful()
	c.repaired = false
	c.mu.Update(func() { c.region.KeepBlocked(s) })
	return c.server.ShutOut(ctx)
}

// staysClosed reports whether the database is to be closed again when the sidecar has its sessions. A database that was
// just repaired has nothing to hide from the superusers who have entered beside the sidecar. The caller holds accessMu.
func (c *connection) staysClosed() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.region.Blocked() && !c.repaired
}

// closeIfAjar closes the database again if the set-up has opened it for the sidecar's sessions, and these sessions were not established.
func (r *Region) closeIfAjar(db *pgserver.Server) error {
	if !r.ajar {
		return nil
	}
	r.ajar = false
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	return db.RefuseConnections(ctx)
}

// KeepBlocked has the database stay closed until the shards are settled. The caller holds mu.
func (r *Region) KeepBlocked(shards ...*shard.Shard) {
	r.doubt.Begin()
	if r.database.blockedBy == nil {
		r.database.blockedBy = make(map[*shard.Shard]bool)
	}
	for _, s := range shards {
		r.database.blockedBy[s] = true
	}
}

// AdmitClients opens the database to clients again, unless another shard is not settled.
func (c *connection) AdmitClients(ctx context.Context, s *shard.Shard) error {
	c.region.accessMu.Lock()
	defer c.region.accessMu.Unlock()
	c.mu.Lock()
	delete(c.region.database.blockedBy, s)
	others := len(c.region.database.blockedBy) > 0
	c.mu.Unlock()
	if others {
		return nil
	}
	err := c.server.AllowConnections(ctx)
	if err != nil {
		c.mu.Update(func() { c.region.KeepBlocked(s) })
	}
	return err
}

// SetReadOnlyDefault sets whether clients' transactions are read-only by default,
// unless the configuration leaves that setting alone.
func (c *connection) SetReadOnlyDefault(ctx context.Context, se *shard.Session, on bool) (err error) {
	c.readOnly.mu.Lock()
	defer c.readOnly.mu.Unlock()
	if on && se.Shard().LeadsAnother() {
		return nil // clients write in another shard here
	}
	if !se.Shard().IsMain() && c.readOnly.set && c.readOnly.on == on {
		return nil // another shard has set it; each time all sessions of the server read their settings again
	}
	defer func() { c.readOnly.set, c.readOnly.on = err == nil, on }()
	given := c.cfg.Postgres.DefaultReadOnly
	return se.Control(ctx, func(ctx context.Context, conn *pgx.Conn) error {
		if at := c.readOnly.loadedAt.Load(); at != nil {
			catalog.NoteLoaded(conn, *at)
		}
		if given != nil && !*given {
			return catalog.LeaveReadOnlyDefault(ctx, conn)
		}
		return catalog.SetReadOnlyDefault(ctx, conn, on)
	})
}

// Blocked implements shard.Database.
func (r *Region) Blocked() bool { return len(r.database.blockedBy) > 0 }

// BlockedBy implements shard.Database.
func (r *Region) BlockedBy(s *shard.Shard) bool { return r.database.blockedBy[s] }

// finish lets shards that this region leads, and that have nothing to discard, end their terms in order before the
// database is repaired or replaced because of another shard. Their commits behind the commit to be discarded
// cannot be confirmed, but can become effective. The commits that do not become effective are discarded with it.
// Only RunRoles may call it.
func (c *connection) finish(ctx context.Context) error {
	// The caller holds mu.
	goesOn := func(s *shard.Shard) bool {
		return !s.Proposing().IsZero() && !s.Account().Unproposed && s.NoForeignTermSinceOpen()
	}
	c.mu.Lock()
	why, shards := c.region.database.divergent, c.shards.Running()
	// The commits of a server that was restored or replaced count for nothing.
	some := c.region.database.rewindable && slices.ContainsFunc(shards, goesOn)
	if !some {
		c.mu.Unlock()
		return nil
	}
	var over []*shard.Shard
	for _, s := range shards {
		s.AwaitRepair()
		if !goesOn(s) {
			over = append(over, s)
		}
	}
	c.region.held = true
	c.mu.Unlock()
	for _, s := range over {
		s.Group().SetElectable(false)
		s.Group().Resign(paxosgroup.Reason("its database must be repaired or re-seeded: " + why))
	}
	ctx, cancel := context.WithTimeout(ctx, shard.DrainWithin)
	defer cancel()
	if err := c.BlockClients(ctx, c.main); err != nil {
		return err
	}
	end, err := c.session.Nudge(ctx)
	if err != nil {
		return err
	}
	return c.mu.Await(ctx, func() bool {
		return !slices.ContainsFunc(shards, func(s *shard.Shard) bool {
			return goesOn(s) && (c.ledger.Captured < end || s.Unresolved() > 0)
		})
	})
}

// quarantine closes the database: no client reads what will be discarded, and no client
// that waits in COMMIT is told success.
func (c *connection) quarantine(ctx context.Context) error {
	c.mu.Lock()
	why, rewind := c.region.database.divergent, c.region.database.rewindable && c.cfg.Rewind.RowsMax > 0
	defect, from, shards := c.region.database.defect, c.ledger.FirstUnresolved(), c.shards.Running()
	for _, s := range shards {
		s.Quarantine()
	}
	c.region.held = true
	c.mu.WakeWatchers()
	c.mu.Unlock()
	for _, s := range shards {
		s.Group().SetElectable(false)
		s.Group().Resign(paxosgroup.Reason("its database must be repaired or re-seeded: " + why))
	}
	// Record durably that the database stays closed. It stays closed even while there
	// is no disk space for the record.
	mark, end := func(why string) error { return c.member.MarkReplace(defect, why) }, pgserver.ErrReplace
	if rewind {
		mark, end = func(why string) error { return c.member.MarkRewind(why, from) }, errRewind
	}
	if err := errors.Join(mark(why), c.BlockClients(ctx, c.main)); err != nil {
		return err
	}
	return end
}

// supersededWithin bounds the queries of closeIfSuperseded. A COMMIT that waits for the sidecar may hold a lock that they need.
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

// supersededBy returns the region that takes main's writes in a term of which the database knows nothing. It returns "" after
// an error, which the start then meets and reports too, and "" for an unfit server, which an operator has to get into.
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

// A doubt (see package doubt) begins when a region that has led starts, loses its server or terminates a session
// that has written, and when the database is closed to clients. It ends when the commits from before the connection
// and the commits of the terminated sessions are confirmed, and the database is open again.

const (
	// doubtLook is how often a region in doubt checks whether the doubt is over, unless it is woken.
	doubtLook = 20 * time.Millisecond
	// ledLook is how often a region that has led checks whether it only follows.
	ledLook = tick.Idle
)

// NoteLeading implements shard.Connection.
func (c *connection) NoteLeading() error { return c.region.doubt.NoteLeading() }

// resolveDoubts ends each doubt as soon as it can, until ctx ends. The server may have crashed then.
func (c *connection) resolveDoubts(ctx context.Context) error {
	state := c.region.doubt
	defer func() {
		if state.HasLed() {
			state.Begin()
		}
	}()
	shown := c.flushed // the database may show commits up to here that are not effective
	for ctx.Err() == nil {
		changed := state.Changed()
		if state.Active() {
			state.Account(func(sessions []string) bool {
				end, err := c.server.PositionAfter(ctx, sessions)
				if err != nil {
					c.log.Debug("cannot tell when the commits of terminated sessions are effective, retrying", "err", err)
				}
				shown = max(shown, end)
				return end != 0
			})
			c.endDoubt(ctx, shown)
			continue
		}
		if err := c.keepLedMarker(); err != nil {
			c.log.Debug("cannot note whether this region has led, retrying", "err", err)
		}
		select {
		case <-changed:
		case <-tick.After(ledLook):
		case <-ctx.Done():
		}
	}
	return nil
}

// endDoubt ends the doubt if it is over within doubtLook, and otherwise returns after doubtLook. The commits up to shown must be confirmed.
func (c *connection) endDoubt(ctx context.Context, shown entry.LSN) {
	r := c.region
	over := func() bool {
		return r.stream != nil && r.stream.Confirmed() >= shown && !r.Blocked() && r.Divergence() == ""
	}
	look, cancel := context.WithTimeout(ctx, doubtLook)
	defer cancel()
	if c.mu.Await(look, over) != nil {
		return
	}
	c.mu.Lock()
	ended := ctx.Err() == nil && over() && r.doubt.End()
	c.mu.Unlock()
	if !ended {
		<-look.Done()
	}
}

// keepLedMarker makes doubt.State.HasLed say what the shards do. An earlier version may have opened a fence.
func (c *connection) keepLedMarker() error {
	some := func(is func(*shard.Shard) bool) bool {
		c.mu.Lock()
		defer c.mu.Unlock()
		return slices.ContainsFunc(c.shards.Running(), is)
	}
	if some((*shard.Shard).FenceOpen) {
		return c.NoteLeading()
	}
	return c.region.doubt.NoteFollowing(func() bool {
		return !some(func(s *shard.Shard) bool { return !s.Settled() || s.FenceOpen() || !s.Proposing().IsZero() })
	})
}

// discardDoubtful fails the sessions that may have seen commits of a divergent database.
func (c *connection) discardDoubtful() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.region.Divergence() != "" {
		c.region.doubt.Discard()
	}
}
