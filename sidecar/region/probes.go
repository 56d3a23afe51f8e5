package region

import (
	"context"
	"errors"
	"slices"
	"time"

	"quorate/replication/catalog"
	"quorate/replication/internals"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/sidecar/status/health"
)

// probeAgain is the pause before probes are repeated that could not be tried.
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

// proveDecoding lets replay keep large batches out of the publication, once that is shown to be safe,
// and has the database refuse what the server does not decode as expected.
func (c *connection) proveDecoding(ctx context.Context) error {
	found := c.region.prober.ProveDecoding(ctx, c.start)
	c.mayUnpublish.Store(found.Unpublishes)
	if len(found.Report) > 0 && c.setLostFeatures(ctx, c.region.prober.Report()) != nil {
		return errProbeFailed // the next connection refuses them from its start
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
