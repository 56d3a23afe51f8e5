package gateway

import (
	"context"
	"time"

	"quorate/sidecar/pgwire"
	"quorate/sidecar/sidecarpb"
)

// findWithin is how long a transfer waits to learn the shard of a session that is in a transaction.
const findWithin = time.Second

type step = sidecarpb.MoveNotice_Step

const (
	stepStay    = sidecarpb.MoveNotice_STEP_STAY
	stepPrepare = sidecarpb.MoveNotice_STEP_PREPARE
	stepHold    = sidecarpb.MoveNotice_STEP_HOLD
	stepFreeze  = sidecarpb.MoveNotice_STEP_FREEZE
	stepPark    = sidecarpb.MoveNotice_STEP_PARK
)

// notice is what a region says to a session about handing over leadership.
type notice struct {
	step    step
	to      string
	shard   string   // beside main; empty: main
	schemas []string // of that
}

// advisory reports whether the notice gets no answer.
func (n notice) advisory() bool { return n.step >= stepFreeze }

// attach has the session follow the notices of its server's region, until life ends.
func (g *Gateway) attach(life context.Context, s *session, b *backend) {
	var follow noticeFunc = func(n notice, done func()) {
		if n.advisory() {
			s.advise(b, n)
		} else {
			g.follow(life, s, n, done)
		}
	}
	if remote, ok := b.conn.(*remoteConn); ok {
		remote.notify(follow)
		return
	}
	b.detach = g.local.clients.add(follow, b.place, b.key.Process)
}

// advise obeys an advisory notice from the region of b, before more of that server's data is read.
func (s *session) advise(b *backend, n notice) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.backend != b || n.shard != "" && !s.place.within(n.shard, n.schemas) {
		return
	}
	if n.step == stepPark {
		s.flow.Park()
	}
	if n.step == stepFreeze {
		s.flow.Freeze()
	}
}

// follow begins what a notice asks for. It does not wait.
func (g *Gateway) follow(life context.Context, s *session, n notice, done func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.transit.stay != nil && n.step != stepPrepare { // of an earlier notice
		close(s.transit.stay)
		s.transit.stay = nil
	}
	if n.step == stepStay && !s.flow.Ended() {
		s.flow.Stay()
		s.unpark()
		s.movers.Go(s.dropNext)
	}
	if s.flow.Ended() || s.flow.Lost() || pgwire.IsReplication(s.request.parameters) || n.step == stepStay {
		done()
		return
	}
	stay := make(chan struct{})
	if n.step == stepHold {
		s.transit.stay = stay
		s.flow.AskMove()
	}
	s.movers.Go(func() {
		s.transit.steps.Lock()
		defer s.transit.steps.Unlock()
		if n.shard != "" && s.belongs() == (place{}) {
			idle, cancel := context.WithTimeout(life, findWithin)
			defer cancel()
			if n.step == stepHold { // it is in a long transaction, for which the others do not wait
				done()
				idle, done = life, func() {}
			}
			g.find(idle, life, s)
		}
		concerned := n.shard == "" || s.belongs().within(n.shard, n.schemas)
		if n.step == stepHold {
			s.mu.Lock()
			s.flow.BeginMove(concerned)
			s.changed.Broadcast()
			s.mu.Unlock()
		}
		switch away := n.to != s.server().region; {
		case !concerned:
			done()
			g.watch(s)
		case n.step == stepHold && away:
			g.move(life, s, n.to, stay, done)
		case n.step == stepHold:
			g.pause(life, s, stay, done)
		default:
			if away {
				g.prepare(life, s, n.to)
			}
			done()
		}
	})
}

// find finds out where a session belongs that began before there was a shard beside main.
// The server answers when the session is idle, for which idle is the time.
func (g *Gateway) find(idle, life context.Context, s *session) {
	ctx, cancel := context.WithTimeout(life, moveWithin)
	defer cancel()
	var was *state
	if s.hold(idle) == nil {
		was, _ = s.leaveServer(ctx, &g.surveys) // a session that cannot move has a place too
	}
	if was != nil {
		s.mu.Lock()
		s.place = was.place
		s.mu.Unlock()
	}
	g.resume(s)
}
