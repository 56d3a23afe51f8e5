package region

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/catalog"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/shard"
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

// staysClosed reports whether the database is to be closed again when the sidecar has its sessions. One that was
// just repaired has nothing to hide from the superusers who have entered beside the sidecar. The caller holds accessMu.
func (c *connection) staysClosed() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.region.Blocked() && !c.repaired
}

// closeIfAjar closes the database again if the set-up has opened it for the sidecar's sessions, and these were not established.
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
