package region

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/replication/internals"
	"quorate/replication/pgsession"
	"quorate/sidecar/checks/prover"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/sidecar/postgres/pgwire"
	"quorate/sidecar/region/pgroles"
	"quorate/sidecar/shard"
	"quorate/sidecar/status/health"
)

// probeAgain is the pause before a retry of the probes that could not be run.
const probeAgain = 3 * time.Second

// errProbeFailed ends a connection, which chose its ways of working before the probe had its verdict.
var errProbeFailed = errors.New("a probe of the server has failed")

// probe tries what PostgreSQL does not promise on the server that started at this time. It returns
// an error if the server cannot replicate at all. A probe without a verdict is no such error: what
// stands in its way may be a COMMIT that waits for this sidecar.
func (r *Region) probe(ctx context.Context, start time.Time) (internals.Report, error) {
	report, err := r.prober.Ensure(ctx, start)
	if f, unfit := report.Unfit(); unfit {
		return nil, errors.New(f.String() + ": " + f.Fix())
	}
	return report, err
}

// openForSession opens a closed database for the sidecar's own sessions. Superusers can enter
// until it is closed again, so the probes, which need only the maintenance database, run before.
// The database of a former leader is closed first.
func (r *Region) openForSession(ctx context.Context, db *pgserver.Server) (shut bool, err error) {
	closed, err := db.Closed(ctx)
	if err == nil && !closed && !r.ajar {
		closed, err = r.closeIfSuperseded(ctx, db)
	}
	if err == nil && closed {
		err = r.probeClosed(ctx, db)
	}
	if err == nil {
		err = db.EndHolders(ctx)
	}
	if err != nil {
		return false, err
	}
	if shut, err = db.OpenForSession(ctx); err == nil {
		r.ajar = false // the caller closes it
	}
	return shut, err
}

func (r *Region) probeClosed(ctx context.Context, db *pgserver.Server) error {
	conn, err := db.ConnectToServer(ctx, purpose.Probes)
	if err != nil {
		return err
	}
	start, err := db.PassLostIDs(ctx, conn) // before the probes take ids
	conn.Close(ctx)
	if err == nil {
		_, err = r.prober.Ensure(ctx, start)
	}
	return err
}

// reportLostFeatures adds to HEALTH what the probes have found.
func (r *Region) reportLostFeatures(p *health.Report) {
	report := r.prober.Report()
	if _, unfit := report.Unfit(); unfit {
		return // the region is out of service, and says why
	}
	for _, f := range report.Brief() {
		p.Add(health.LostFeatures, health.Of(f.String(), f.Fix()))
	}
}

// refuseLostFeatures runs the probes, and has the database refuse the statements of the features
// that are lost.
func (c *connection) refuseLostFeatures(ctx context.Context) (err error) {
	if c.probed, err = c.region.probe(ctx, c.start); err != nil {
		return err
	}
	return c.pastBlockers(ctx, func(ctx context.Context) error { return catalog.SetLostFeatures(ctx, c.ctl, c.probed.Reasons()) })
}

// repeatProbes runs the probes again until each has a verdict. It ends the connection if one fails.
func (c *connection) repeatProbes(ctx context.Context) error {
	for settled := c.probed.Final(); !settled; {
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(probeAgain):
		}
		report, err := c.region.prober.Ensure(ctx, c.start)
		if slices.ContainsFunc(report, func(f internals.Failure) bool {
			return !f.Untried && !f.Later() && !c.probed.Failed(f.Probe)
		}) {
			return errProbeFailed
		}
		if err == nil {
			err = c.setLostFeatures(ctx, report)
		}
		if err != nil && ctx.Err() == nil {
			c.log.Warn("cannot repeat the probes of the server, retrying", "err", err)
		}
		settled = err == nil && report.Final()
	}
	return nil
}

// proveDecoding lets replay keep large batches out of the publication, once a probe has shown that to be safe, and
// has the database refuse what the server does not decode as expected.
func (c *connection) proveDecoding(ctx context.Context) error {
	found := c.region.prober.ProveDecoding(ctx, c.start)
	c.mayUnpublish.Store(found.Unpublishes)
	if len(found.Report) > 0 && c.setLostFeatures(ctx, c.region.prober.Report()) != nil {
		return errProbeFailed // the next connection refuses the lost features from its start
	}
	return nil
}

func (c *connection) setLostFeatures(ctx context.Context, report internals.Report) error {
	ctx, cancel := context.WithTimeout(ctx, pgserver.CheckWithin)
	defer cancel()
	conn, err := c.server.Connect(ctx, purpose.Probes)
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	return catalog.SetLostFeatures(ctx, conn, report.Reasons())
}

const (
	// proveWithin bounds the attempts to see a test commit wait.
	proveWithin = 5 * time.Second
	// streamWithin and prepareWithin bound the two waits of prepare.
	streamWithin  = 2 * time.Minute
	prepareWithin = 2 * time.Minute
)

// makeSynchronous makes every COMMIT wait for this sidecar, and verifies that with a
// test commit. Publication, replication slot and stream exist already.
func (c *connection) makeSynchronous(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	if err := catalog.EnsureSynchronous(ctx, c.ctl, c.cfg.Postgres.ApplicationName); err != nil {
		return err
	}
	if _, err := c.syncTestConn.Exec(ctx, "SET synchronous_commit = on; SET client_min_messages = warning"); err != nil {
		return err
	}
	c.mu.Update(func() { c.region.held = true })
	var err error
	// The setting takes effect only when the checkpointer has read it too, which other
	// sessions cannot see: until then commits do not wait.
	for begun := time.Now(); ; {
		var waited bool
		if waited, err = c.proveOnce(ctx); err != nil || waited {
			break
		}
		if time.Since(begun) > proveWithin {
			err = errors.New("a test commit did not wait for the sidecar: another standby confirmed it, or synchronous_standby_names does not name the sidecar")
			break
		}
	}
	if err == nil && !pgroles.Lost(c.probed) && c.region.prober.ProveWaitingCommit(ctx, c.start) {
		err = errProbeFailed
	}
	c.mu.Update(func() { c.region.held, c.region.database.synchronous = false, err == nil })
	if err != nil {
		return fmt.Errorf("test that COMMIT waits: %w", err)
	}
	return nil
}

// proveOnce commits a bookkeeping message and reports whether the commit was seen to
// wait. The wait is then cancelled: it has proved what it had to, and might need a
// leader to end. That also tries the warning by which gateways know a cancelled wait.
func (c *connection) proveOnce(ctx context.Context) (waited bool, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	pid := c.syncTestConn.PgConn().PID()
	var recognised bool
	released := make(chan error, 1)
	go func() {
		var err error
		recognised, err = commitProof(ctx, c.syncTestConn.PgConn())
		released <- err
	}()
	for {
		select {
		case err := <-released:
			return false, err
		case <-time.After(2 * time.Millisecond):
		}
		blocked, err := catalog.Blocked(ctx, c.ctl, pid)
		if err == nil && blocked {
			_, err = c.ctl.Exec(ctx, "SELECT pg_cancel_backend($1::int)", pid)
		}
		if err != nil {
			cancel()
			<-released
			return false, err
		}
		if !blocked {
			continue
		}
		if err = <-released; err == nil && !recognised {
			c.region.prober.Add(internals.Failure{Probe: internals.CancelWarning, Feature: internals.CancelWarnings,
				Err: errors.New("a cancelled COMMIT does not warn from " + pgwire.WaitingRoutine)})
		}
		return true, err
	}
}

// commitProof commits the message, and reports whether the server has warned of a cancelled wait.
func commitProof(ctx context.Context, conn *pgconn.PgConn) (warned bool, err error) {
	conn.Frontend().SendQuery(&pgproto3.Query{String: "SELECT pg_logical_emit_message(true, '" + entry.LocalPrefix + "', 'proof')"})
	if err := conn.Frontend().Flush(); err != nil {
		return false, err
	}
	var failed error
	for {
		message, err := conn.ReceiveMessage(ctx)
		if err != nil {
			return false, err
		}
		switch m := message.(type) {
		case *pgproto3.NoticeResponse:
			warned = warned || m.Code == "01000" && m.Routine == pgwire.WaitingRoutine
		case *pgproto3.ErrorResponse:
			failed = pgconn.ErrorResponseToPgError(m)
		case *pgproto3.ReadyForQuery:
			return warned, failed
		}
	}
}

// prepare makes the server wait for the sidecar in every COMMIT.
func (c *connection) prepare(ctx context.Context) error {
	health.WaitFor(ctx, "PostgreSQL to open the replication stream", streamWithin)
	if err := c.mu.Await(ctx, func() bool { return c.region.stream != nil }); err != nil {
		return err
	}
	health.WaitFor(ctx, "a test commit, which proves that COMMIT waits for the sidecar", prepareWithin)
	c.region.accessMu.Lock()
	shut := c.staysClosed()
	c.region.accessMu.Unlock()
	if shut {
		// An earlier session closed the database, because it may hold commits that must
		// not be read. All our connections are open, so it stays closed to everyone
		// else until that is settled.
		if err := c.BlockClients(ctx, c.main); err != nil {
			return err
		}
	}
	err := c.makeSynchronous(ctx)
	if err != nil && ctx.Err() == nil {
		// COMMIT may no longer wait for the sidecar: stop writes.
		err = errors.Join(err, c.shards.CloseAll(ctx, c.ctl))
	}
	return err
}

// pipeline implements prover.Config.Pipeline.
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
