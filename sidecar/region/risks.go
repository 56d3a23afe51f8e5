package region

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"quorate/replication/preflight"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/status/health"
	"quorate/tick"
)

// tryLoginEvery is how often a region finds out whether it could connect again.
const tryLoginEvery = 30 * time.Second

// risks are the faults of the server with which the region goes on working.
type risks struct {
	settings []health.Problem
	login    []health.Problem
}

// checkOptions are those for a region in service: guard sees to the other databases.
func (c *connection) checkOptions() preflight.CheckOptions {
	return preflight.CheckOptions{ReplicationSlot: c.region.incarnationName(), Guarded: true, InService: true}
}

// checkServer returns an error if the connection cannot begin with the server as it is.
func (c *connection) checkServer(ctx context.Context) error {
	problems, err := c.server.Problems(ctx, c.ctl, c.checkOptions())
	if err != nil {
		return err
	}
	for _, p := range problems {
		if p.Effect() == preflight.Advises {
			c.warn(p)
		}
	}
	if unfit := unfitBy(problems, preflight.Looms); unfit != nil {
		return unfit
	}
	c.noteProblems(problems)
	return nil
}

// unfitBy returns the problems that have an effect, or a worse one, as an error.
func unfitBy(problems []preflight.Problem, least preflight.Effect) error {
	var errs []error
	for _, p := range problems {
		if p.Effect() >= least {
			errs = append(errs, &pgserver.UnfitError{Problem: p})
		}
	}
	return errors.Join(errs...)
}

// noteProblems shows in HEALTH those problems of the server that belong there. None of them stops the region.
func (c *connection) noteProblems(problems []preflight.Problem) {
	var found []health.Problem
	var notWaiting string
	for _, p := range problems {
		switch {
		case p.Name == preflight.ProblemNotWaiting:
			notWaiting = p.String()
		case p.Effect() == preflight.Endangers:
			found = append(found, health.Of(p.String(), p.SQL()))
		case p.Effect() == preflight.Looms:
			found = append(found, health.Of("the region will stop at its next connection to PostgreSQL: "+p.String(), p.SQL()))
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.region.notWaiting.settings, c.risks.settings = notWaiting, found
	c.showRisks()
}

// tryLogins notices that the server would not let the sidecar in again. The sessions that are open go on meanwhile.
func (c *connection) tryLogins(ctx context.Context) error {
	for tick.Wait(ctx, tryLoginEvery) == nil {
		attempt, cancel := context.WithTimeout(ctx, tryLoginEvery)
		refusal := c.server.LoginRefusal(attempt)
		cancel()
		c.mu.Lock()
		if c.risks.login = nil; refusal != nil {
			c.risks.login = []health.Problem{health.Of("the region will stop at its next connection to PostgreSQL, which refuses the sidecar: "+refusal.Message,
				cmp.Or(pgserver.LockoutFix(refusal), health.CheckServer))}
		}
		c.showRisks()
		c.mu.Unlock()
	}
	return nil
}

// showRisks puts the risks into HEALTH, and logs the new ones. The caller holds mu.
func (c *connection) showRisks() {
	all := slices.Concat(c.risks.settings, c.risks.login)
	before := c.region.health.Set(health.ServerAtRisk, all...)
	for _, p := range all {
		if !slices.Contains(before, p) {
			c.log.Warn("the region goes on, but campaigns last", "problem", p.Text)
		}
	}
	c.shards.SetAtRisk(len(all) > 0)
}

func (c *connection) warn(p preflight.Problem) {
	c.log.Warn("PostgreSQL setting needs attention", "problem", p.String())
}
