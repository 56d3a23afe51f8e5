package gateway

import (
	"context"
	"maps"
	"slices"
	"time"

	"quorate/sidecar/gateway/refusal"
	"quorate/sidecar/postgres/pgwire"
)

// dismissEvery is the interval at which a drained region looks for sessions that are between two transactions.
const dismissEvery = 50 * time.Millisecond

// Sessions returns how many clients this gateway has.
func (g *Gateway) Sessions() int { return g.sessions.count() }

func (g *Gateway) drained() bool { return g.cfg.Region.Record().Drained(g.cfg.Region.Region) }

func (g *Gateway) drainedRefusal(code, format string) *refusal.Error {
	r := refusal.New(code, format, g.cfg.Region.Region)
	r.Hint = "Connect to another region."
	return r
}

// dismissWhileDrained ends each session between two transactions while the region is drained, until ctx ends.
func (g *Gateway) dismissWhileDrained(ctx context.Context) {
	for {
		changed := g.cfg.Region.Changed()
		var why *refusal.Error
		var again <-chan time.Time
		if g.drained() {
			why, again = g.drainedRefusal(refusal.CodeAdminShutdown, "terminating connection because region %s is drained"), time.After(dismissEvery)
		}
		g.sessions.mu.Lock()
		all := slices.Collect(maps.Values(g.sessions.all))
		g.sessions.mu.Unlock()
		for _, s := range all {
			s.dismiss(why)
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-again:
		}
	}
}

// dismiss ends the session if it is between two transactions, and otherwise keeps it from beginning
// another. nil takes that back. A replication connection has no such moment, and ends at once.
func (s *session) dismiss(why *refusal.Error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.flow.Dismiss(why != nil)
	switch {
	case why == nil:
		s.changed.Broadcast()
	case s.flow.MayDismiss(s.position()), pgwire.IsReplication(s.request.Parameters):
		s.endLocked(why)
	}
}
