// Package schemaproof tries whether the database's schema can still be loaded, soon after it has changed.
// Otherwise nobody would find out before a region must be seeded or a backup restored.
package schemaproof

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"quorate/replication/pgsession"
	"quorate/sidecar/status/health"
	"quorate/snapshot"
)

const (
	// Interval is how long the schema must have stayed the same, so that a migration is tried once.
	Interval = time.Minute
	// changingMax is for how many intervals a schema that never rests is waited for.
	changingMax = 10
	// restFactor keeps the proofs to a hundredth of the time.
	restFactor = 100
	// restMax bounds that rest, in intervals.
	restMax = 360
	// failuresMax is how often a proof may end without a verdict before HEALTH says so.
	failuresMax = 3
	// discardEvery is the pause between the attempts to remove what an interrupted proof has left.
	discardEvery = 5 * time.Second
)

// Variable is an environment variable for measurements: with the value "off", the sidecar tries the schema only on request.
const Variable = "QUORATE_SCHEMA_PROOF"

// Prover decides when the schema is tried, and what HEALTH says of the result.
type Prover struct {
	Interval time.Duration
	Changes  func() uint64 // counts the schema changes since the start
	// Due reports whether this region should try now. The leader leaves it to the others,
	// because pg_dump's locks would hold up a migration.
	Due func() bool
	Try func(context.Context) error // a *snapshot.ObjectError is a verdict
	// Discard removes the database of a proof that has ended without a verdict, for example because the server has crashed.
	Discard func(context.Context) error
	Report  func(health.Problem)
	Logger  *slog.Logger
}

// Run tries the schema after the start, which may be that of another version, and after each change, until ctx ends.
func (p *Prover) Run(ctx context.Context) error {
	var seen uint64
	var rested time.Time
	var discard <-chan time.Time // nil while no proof may have left its database
	untried, waited, failures := true, 0, 0
	for tick := time.Tick(p.Interval); ; {
		select {
		case <-ctx.Done():
			return nil
		case <-discard:
			if p.Discard(ctx) == nil { // HEALTH reports a server that is down
				discard = nil
			}
			continue
		case <-tick:
		}
		changes := p.Changes()
		changing := changes != seen
		if seen, untried = changes, untried || changing; !untried {
			continue
		}
		if waited++; waited == 1 || changing && waited <= changingMax || time.Now().Before(rested) || !p.Due() {
			continue
		}
		began := time.Now()
		err := p.Try(ctx)
		if ctx.Err() != nil {
			return nil
		}
		took := time.Since(began)
		rested, waited = time.Now().Add(min(restFactor*took, restMax*p.Interval)), 0
		object, verdict := errors.AsType[*snapshot.ObjectError](err)
		switch {
		case err == nil:
			untried, failures = false, 0
			p.Logger.Info("the schema loads into a new database", "took", took)
			p.Report(health.Problem{})
		case verdict: // the operator's correction is tried without a rest
			untried, failures, rested = false, 0, time.Time{}
			p.Logger.Error("the schema does not load into a new database", "object", object.Object, "reason", object.Reason)
			p.Report(health.Of("no new region can be seeded, and new backups cannot be restored: "+object.Error(),
				"paxosctl doctor --schema # after you have dropped or corrected that object on the leader"))
		default:
			discard = time.Tick(discardEvery)
			p.Logger.Warn("cannot try whether the schema loads, retrying", "err", pgsession.RedactError(err))
			if failures++; failures >= failuresMax {
				p.Report(health.Of("it is not known whether a new region can be seeded, because the schema cannot be tried: "+pgsession.RedactError(err).Error(), "paxosctl doctor --schema"))
			}
		}
	}
}
