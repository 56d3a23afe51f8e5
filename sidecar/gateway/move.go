package gateway

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"quorate/sidecar/gateway/routing"
	"quorate/sidecar/gateway/state"
)

// A planned transfer of leadership moves sessions instead of ending them. The region that
// leads asks the gateways for two steps (see Hold). First they open a session in the
// other region for each client, while the client goes on. Then they hold the client when
// it is between two transactions, give the other session the state of this one, and wait
// until the other region takes writes. It is the same when a shard beside main gets a log
// of its own, or loses it. If one region leads both logs, clients are only held.

const (
	prepareWithin = 10 * time.Second // of one session
	// moveWithin bounds how long a client is held, from its turn on.
	moveWithin = 30 * time.Second
	idleWithin = 10 * time.Second // for the end of a transaction
	// moveSoon is how long a region waits for a session that is idle to be ready in the next one.
	// Then it hands over: the session follows when it has its turn.
	moveSoon = 250 * time.Millisecond
)

// dropNext ends the session in a region that will not lead after all.
func (s *session) dropNext() {
	s.transit.steps.Lock()
	defer s.transit.steps.Unlock()
	s.closeNext()
}

// closeNext is dropNext for a caller that holds transit.steps.
func (s *session) closeNext() {
	s.mu.Lock()
	next := s.transit.next
	s.transit.next = nil
	s.mu.Unlock()
	if next != nil {
		next.Close()
	}
}

// prepare opens the session in the other region, if that was not done yet.
func (g *Gateway) prepare(life context.Context, s *session, to string) {
	s.mu.Lock()
	next := s.transit.next
	s.mu.Unlock()
	if next != nil && next.Region == to {
		return
	}
	ctx, cancel := context.WithTimeout(life, prepareWithin)
	defer cancel()
	o := s.request
	o.Early, o.Place = true, s.belongs()
	b, err := state.Open(o, s.otherDefaults, func(o routing.Request) (*routing.Backend, error) {
		a, err := g.router.BeginLogin(ctx, life, to, o)
		if err != nil {
			return nil, err
		}
		return a.Login(ctx, s.proof)
	})
	if err != nil && life.Err() == nil {
		g.cfg.Logger.Warn("session cannot move to the next leader", "peer_region", to, "err", err)
	}
	s.mu.Lock()
	s.transit.next = b
	s.mu.Unlock()
	if next != nil {
		next.Close()
	}
}

// move holds the client and continues the session where the leader will be. done is called
// when the session has nothing left to do here, or soon after it became idle.
func (g *Gateway) move(life context.Context, s *session, to string, stay <-chan struct{}, done func()) {
	ctx, cancel := context.WithTimeout(life, idleWithin)
	defer cancel()
	s.mu.Lock()
	leader := s.leader
	s.mu.Unlock()
	var was *state.State
	var reported []byte
	restored := false
	var unwaited atomic.Bool // the region may have handed over
	done = sync.OnceFunc(done)
	listened := false // the next server has notified the session from before it could take writes
	err := s.holdWhileLed(ctx, leader, stay)
	if err == nil {
		if !s.mayListen() {
			defer time.AfterFunc(moveSoon, func() { unwaited.Store(true); done() }).Stop()
		}
		endTurn, ok := g.awaitTurn(life, s, stay)
		if !ok {
			done()
			g.resume(s)
			return
		}
		var cancelMove context.CancelFunc
		ctx, cancelMove = context.WithTimeout(life, moveWithin)
		defer cancelMove()
		g.prepare(life, s, to)
		if was, err = s.leaveServer(ctx); err == nil {
			// This may fail where replay is behind, and is then tried again.
			reported, err = s.enterServer(ctx, was)
			restored = err == nil
			listened = restored && !unwaited.Load() && leader.Ctx.Err() == nil
		}
		endTurn()
	}
	done()
	immovable := (*state.Immovable)(nil)
	var next routing.Leadership
	for {
		var stays bool
		next, stays = g.router.AwaitLeader(ctx, s.belongs(), to, leader, stay)
		stays = stays && (next.Region == "" || s.keeping == nil) // a session with a tag cannot return to its server
		if stays && was == nil && ctx.Err() != nil && s.isFrozen() {
			break // another region may lead without this one knowing
		}
		if stays {
			s.follows(next)
			s.closeNext() // it may have a state that is out of date next time
			g.resume(s)
			return
		}
		if was == nil || next.Region == "" || next.Region == to || errors.As(err, &immovable) {
			break
		}
		to, restored, listened, err = next.Region, false, false, nil // leadership has moved once more
		g.prepare(life, s, to)
	}
	switch {
	case was == nil: // err says why
	case next.Region == "":
		err = errors.New("no region took over in time")
	case !restored && !errors.As(err, &immovable):
		reported, err = s.enterServer(ctx, was)
	}
	if err == nil && was.Listens() {
		if err = s.hearOut(ctx); err == nil && !listened {
			err = errors.New("it listens, and may have missed notifications of that region")
		}
	}
	if err == nil && s.listening != nil {
		err = s.listening.move(ctx, next.Region)
	}
	if err == nil {
		err = s.tell(reported)
	}
	if err != nil {
		if life.Err() == nil && !g.recent.Told("moved: "+err.Error()) {
			g.cfg.Logger.Info("a session ended because it could not continue with the next leader; others may have for the same reason", "peer_region", next.Region, "reason", err)
		}
		s.end(notMoved(leader, err))
		return
	}
	old := s.changeServer(next)
	old.Close()
	g.attach(life, s, s.server())
	g.watch(s)
	g.metrics.moved.Inc()
}
