package region

import (
	"cmp"
	"context"
	"errors"

	"quorate/paxosgroup"
	"quorate/sidecar/region/export"
	"quorate/sidecar/shard"
	"quorate/sidecar/status/admin"
	"quorate/snapshot"
)

// Open implements snapshot.Source: it exports this region's databases at a slot
// that is known exactly.
func (r *Region) Open(ctx context.Context) (*snapshot.Exported, error) {
	st := r.main.Group().Status()
	r.mu.Lock()
	c, settled, conflict, lowLevel := r.conn, true, "", r.database.lowLevel
	leading := st.Role == paxosgroup.Leader && r.main.Proposing() == st.Ballot && r.main.Term() == st.Ballot && r.main.FenceOpen()
	for _, s := range r.shards.Running() {
		settled, conflict = settled && s.Settled(), cmp.Or(conflict, s.Conflict())
		leading = leading || !s.IsMain() && s.Writable()
	}
	r.mu.Unlock()
	switch {
	case c == nil:
		return nil, errors.New("this region's PostgreSQL is not connected")
	case r.shards.Profiles().StaleIndexes():
		return nil, errors.New("this region gives no copy, because " + admin.UnfitIndexes)
	case conflict != "":
		return nil, shard.UnlikeLog(conflict)
	case leading:
		return c.exporter.FromLeader(ctx)
	case lowLevel != 0:
		return nil, errors.New("this region gives no copy, because " + unfitForLevel)
	case settled:
		return c.exporter.FromFollower(ctx)
	}
	return nil, errors.New("this region's database is changing roles: try again")
}

// newExporter needs the connection's databases, and main's session.
func (c *connection) newExporter() *export.Exporter {
	r := c.region
	return export.New(export.Config{
		Region: c.cfg, Incarnation: r.database.incarnation, Monitor: c.mu, Ledger: c.ledger, Shards: c.shards, Session: c.session,
		Server: c.server, Databases: c.databases, CPUs: r.cpus, Health: r.health, Logger: c.log, Explain: r.explain,
	})
}
