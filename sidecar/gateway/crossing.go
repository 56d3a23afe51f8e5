package gateway

import (
	"context"
	"time"

	"quorate/sidecar/gateway/reach"
	"quorate/sidecar/gateway/routing"
	"quorate/sidecar/gateway/tracker"
)

// A request on listen.postgres waits until its server has caught up in the other shards that it reads, unless the session has
// chosen a level. Package reach says which these are, and what must be refused.
// See docs/decisions/gateway.md#levels-of-reading-for-writers.

// crossing is what a session needs for that. session.mu guards it.
type crossing struct {
	statements *reach.Session // nil: there is no shard beside main
	midway     bool           // the client has sent something while there was none
	reached    bool           // a request that the server has not answered reads other shards
}

// world returns what the reach of the session's statements depends on now. The placement is nil without shards.
// The caller holds mu.
func (s *session) world() (reach.World, *routing.Placement) {
	c := s.reading.crossing
	if c == nil {
		return reach.World{}, nil
	}
	placement := s.reading.gateway.leaders.Placement()
	if !placement.Sharded {
		c.statements = nil
		return reach.World{}, nil
	}
	if c.statements == nil {
		c.statements = reach.NewSession(s.track, c.midway)
	}
	return reach.World{Map: s.database.reachOf(), LogOf: placement.LogOf, Own: placement.LogAt(s.place), Waits: !s.choseLevel()}, placement
}

// guard is the session's tracker.Guard.
func (s *session) guard(m tracker.Message) []byte {
	world, placement := s.world()
	if placement == nil {
		s.reading.crossing.midway = true
		return nil
	}
	return s.reading.crossing.statements.Sent(world, m)
}

// plan returns what must happen before the server gets p. The placement is nil if nothing must. The caller holds mu.
func (s *session) plan(p []byte) (reach.Plan, *routing.Placement) {
	world, placement := s.world()
	if placement == nil {
		return reach.Plan{}, nil
	}
	c := s.reading.crossing
	if s.track.Quiet() {
		c.statements.Settle(s.track.Status())
		c.reached = false
	}
	if !placement.Apart {
		return reach.Plan{}, nil
	}
	return c.statements.Plan(world, s.track.Ahead(p)), placement
}

// cross is the part of refresh that concerns the shards which p reaches. The caller holds mu, which is free meanwhile.
func (s *session) cross(p []byte) (fresh, waited bool) {
	r, b, since := s.reading, s.backend, time.Now()
	surveyed, asked, blind, caughtUp := false, false, false, false
	for {
		plan, placement := s.plan(p)
		if placement == nil {
			return true, waited
		}
		part := share{logs: plan.Logs, placement: placement.Digest}
		if plan.All || plan.Names && blind {
			part = share{}
		}
		needed := !caughtUp && (len(plan.Logs) > 0 || part.whole()) && !s.choseLevel()
		switch {
		case plan.Names && !surveyed && r.gateway.surveyIsBehind(s.database):
			surveyed, waited = true, true
			if !s.outside(func(ctx context.Context) { blind = !r.gateway.resurvey(ctx, s.database, surveyedWithin) }) {
				return false, true
			}
		case plan.Asks && !asked && !(needed && plan.Repeatable && s.track.Status() != tracker.Idle): // the question would take the snapshot
			if asked = true; !s.learnPath() {
				return false, waited
			}
		case needed:
			r.crossing.reached = true
			fresh, long := s.catchUpSince(since, part, level{})
			if caughtUp, waited = true, waited || long; !fresh || !plan.Asks {
				return fresh, waited
			}
		default:
			return true, waited
		}
		if s.backend != b {
			return false, waited
		}
	}
}

// learnPath asks the server for the search path and the default isolation level, unless it is in the middle of a request. It
// reports whether the request need not be admitted again. The caller holds mu, which is free meanwhile.
func (s *session) learnPath() bool {
	b := s.backend
	if s.await(s.flow.LevelIsSettled); !s.flow.MayAsk(s.position()) || s.backend != b {
		return false
	}
	if !s.track.Settled() || s.reading.crossing.statements == nil {
		return true
	}
	before, _ := s.world()
	rows, known := s.askServer(reach.Question, 3)
	if statements := s.reading.crossing.statements; known && statements != nil {
		statements.Settle(s.track.Status())
		statements.Learn(before, rows)
	}
	return known
}
