package region

import (
	"context"
	"slices"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/pgsession"
	"quorate/sidecar/checks/prover"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/sidecar/shard"
)

// pipeline is prover.Config.Pipeline.
func (r *Region) pipeline() prover.Pipeline {
	r.mu.Lock()
	defer r.mu.Unlock()
	p := prover.Pipeline{Connected: r.conn != nil && r.database.synchronous, Closed: r.Blocked(), Captured: r.ledger.Captured, Suspended: true}
	if r.stream == nil {
		return p
	}
	p.Confirmed = r.stream.Confirmed()
	p.Suspended = r.held || r.databases().Holding() || !r.shards.Directory().Decided() || slices.ContainsFunc(r.shards.Running(), lacksQuorum)
	for _, s := range r.shards.Running() {
		p.Pieces += s.PiecesChosen()
	}
	awaited := r.ledger.Capturing.Of
	if pending := r.ledger.Pending; len(pending) > 0 {
		if !pending[0].Unresolved() {
			p.Awaits = prover.AwaitsChecks
			return p
		}
		awaited = pending[0].Of
	}
	if awaited != nil {
		p.Awaits, p.Learned = prover.AwaitsLog, r.shards.OfGroup(awaited.Group).Learned()
	}
	return p
}

// lacksQuorum reports whether commits are proposed in a term whose group no longer follows this region. The caller holds mu.
func lacksQuorum(s *shard.Shard) bool {
	st := s.Group().Status()
	return !s.Proposing().IsZero() && (st.Role != paxosgroup.Leader || st.Ballot != s.Proposing())
}

// proveFlushes commits a message whenever the server has sent no new WAL for a while. It takes over the session of the
// test commit. The commit does not wait for the sidecar, which sees by itself whether it confirms the position.
func (c *connection) proveFlushes(ctx context.Context) error {
	if c.mu.Await(ctx, func() bool { return c.region.database.synchronous }) != nil {
		return nil
	}
	setUp := pgserver.Executing("SET synchronous_commit = local")
	if err := setUp(ctx, c.syncTestConn); err != nil && !pgsession.Lost(err) {
		return endOf(ctx, err)
	}
	committing := pgserver.PeriodicCheck{What: "commit a message that proves that the server flushes its WAL", Log: c.log}
	return c.region.proofs.ProveFlushes(ctx, func(ctx context.Context) (bool, error) {
		if err := c.reopener.Renew(ctx, &c.syncTestConn, purpose.Proof, setUp); err != nil {
			return false, endOf(ctx, err)
		}
		_, err := catalog.Nudge(ctx, c.syncTestConn)
		return err == nil, endOf(ctx, committing.Outcome(c.syncTestConn, err))
	})
}
