package gateway

import (
	"context"
	"time"

	"quorate/sidecar/gateway/routing"
	"quorate/sidecar/gateway/state"
	"quorate/sidecar/postgres/pgwire"
)

// findWithin is how long a transfer waits to learn the shard of a session that is in a transaction.
const findWithin = time.Second

// attach has the session follow the notices of its server's region, until life ends.
func (g *Gateway) attach(life context.Context, s *session, b *routing.Backend) {
	b.Attach(func(n routing.Notice, done func()) {
		if n.Advisory() {
			s.advise(b, n)
		} else {
			g.follow(life, s, n, done)
		}
	})
}

// advise obeys an advisory notice from the region of b, before more of that server's data is read.
func (s *session) advise(b *routing.Backend, n routing.Notice) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.backend != b || n.Shard != "" && !s.place.Within(n.Shard, n.Schemas) {
		return
	}
	if n.Step == routing.StepPark {
		s.park()
	}
	if n.Step == routing.StepFreeze {
		s.flow.Freeze()
	}
}

// follow begins what a notice asks for. It does not wait.
func (g *Gateway) follow(life context.Context, s *session, n routing.Notice, done func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.transit.stay != nil && n.Step != routing.StepPrepare { // of an earlier notice
		close(s.transit.stay)
		s.transit.stay = nil
	}
	if n.Step == routing.StepStay && !s.flow.Ended() {
		s.flow.Stay()
		s.unpark()
		s.movers.Go(s.dropNext)
	}
	if pgwire.IsReplication(s.request.Parameters) || !s.beginStep(n.Step) {
		done()
		return
	}
	stay := make(chan struct{})
	if n.Step == routing.StepHold {
		s.transit.stay, s.transit.wrote = stay, false
	}
	s.movers.Go(func() {
		s.transit.steps.Lock()
		defer s.transit.steps.Unlock()
		if n.Shard != "" && s.belongs() == (routing.Place{}) {
			idle, cancel := context.WithTimeout(life, findWithin)
			defer cancel()
			if n.Step == routing.StepHold { // it is in a long transaction, for which the others do not wait
				done()
				idle, done = life, func() {}
			}
			g.find(idle, life, s)
		}
		concerned := n.Shard == "" || s.belongs().Within(n.Shard, n.Schemas)
		if n.Step == routing.StepHold {
			s.mu.Lock()
			s.flow.BeginMove(concerned)
			s.changed.Broadcast()
			s.mu.Unlock()
		}
		switch away := n.To != s.server().Region; {
		case !concerned:
			done()
			g.watch(s)
		case n.Step == routing.StepHold && away:
			g.move(life, s, n.To, stay, done)
		case n.Step == routing.StepHold:
			g.pause(life, s, stay, done)
		default:
			if away {
				g.prepare(life, s, n.To)
			}
			done()
		}
	})
}

// beginStep reports whether a step of a transfer has work for the session. The caller holds mu.
func (s *session) beginStep(step routing.Step) bool {
	if step == routing.StepHold {
		return s.flow.AskMove()
	}
	return step != routing.StepStay && s.flow.MayMove()
}

// find finds out where a session belongs that began before there was a shard beside main.
// The server answers when the session is idle, for which idle is the time.
func (g *Gateway) find(idle, life context.Context, s *session) {
	ctx, cancel := context.WithTimeout(life, moveWithin)
	defer cancel()
	var was *state.State
	if s.hold(idle) == nil {
		was, _ = s.leaveServer(ctx) // a session that cannot move has a place too
	}
	if was != nil {
		s.mu.Lock()
		s.place = was.Place
		s.mu.Unlock()
	}
	g.resume(s)
}
