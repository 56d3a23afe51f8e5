// Package probing runs the probes of package internals once for each start of this region's server
// and of the sidecar, and keeps the result for the region and the gateway.
package probing

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/internals"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/postgres/pgserver/purpose"
)

// Prober knows which features this region's server has lost. It is safe for concurrent use, and a
// nil Prober knows of none.
type Prober struct {
	db  *pgserver.Server
	log *slog.Logger

	mu     sync.Mutex
	start  time.Time // of the server that report is about
	report internals.Report
	tried  time.Time

	// The later probes have their verdicts about the servers that started at these times.
	decodingOn, waitingOn time.Time
	decoding              internals.Decoding
}

// againAfter is the least time between two runs on one server. The probes are repeated while one
// has no verdict, and while the server is unfit, because an operator may remove the cause.
const againAfter = 2 * time.Second

// New returns a Prober that has tried nothing yet.
func New(db *pgserver.Server, log *slog.Logger) *Prober { return &Prober{db: db, log: log} }

// Check runs all probes that need no sidecar. It gives those of logical decoding one attempt, and
// returns in untried why that gave no verdict.
func Check(ctx context.Context, db *pgserver.Server) (report internals.Report, untried, err error) {
	if report, err = internals.Try(ctx, connectTo(db)); err != nil {
		return nil, nil, err
	}
	decoding, untried := internals.TryDecoding(ctx, connectTo(db))
	return append(report, decoding.Report...), untried, nil
}

func connectTo(db *pgserver.Server) internals.Connect {
	return func(ctx context.Context) (*pgx.Conn, error) { return db.ConnectToServer(ctx, purpose.Probes) }
}

// Ensure runs the probes, unless their result is known for the server that started at this time.
func (p *Prober) Ensure(ctx context.Context, start time.Time) (internals.Report, error) {
	if p == nil {
		return nil, nil
	}
	p.mu.Lock()
	known, same, recent := p.report, p.start.Equal(start), time.Since(p.tried) < againAfter
	p.mu.Unlock()
	if _, unfit := known.Unfit(); same && (recent || known.Final() && !unfit) {
		return known, nil
	}
	var report internals.Report
	var err error
	if same {
		report, err = internals.TryAgain(ctx, connectTo(p.db), known)
	} else {
		report, err = internals.Try(ctx, connectTo(p.db))
	}
	if err != nil {
		return nil, err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if same { // TryAgain does not repeat these
		report = append(report, slices.DeleteFunc(slices.Clone(p.report), func(f internals.Failure) bool { return !f.Later() })...)
	}
	for _, f := range report.Brief() {
		p.tell(f)
	}
	p.start, p.report, p.tried = start, report, time.Now()
	return report, nil
}

// Add adds the failure of a probe that the caller has run itself.
func (p *Prober) Add(f internals.Failure) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.report.Failed(f.Probe) {
		p.tell(f)
		p.report = append(slices.Clone(p.report), f)
	}
}

// tell logs a failure that is new. The caller holds mu.
func (p *Prober) tell(f internals.Failure) {
	if !slices.ContainsFunc(p.report, func(old internals.Failure) bool { return old.Probe == f.Probe && old.Untried == f.Untried }) {
		p.log.Warn("a probe of the PostgreSQL server has not passed", "feature", f.Feature, "problem", f.String(), "fix", f.Fix())
	}
}

// Report returns the probes that have not passed.
func (p *Prober) Report() internals.Report {
	if p == nil {
		return nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.report
}
