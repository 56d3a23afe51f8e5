package gateway

import (
	"cmp"
	"context"
	"time"

	"quorate/sidecar/gateway/state"
	"quorate/sidecar/gateway/tracker"
	"quorate/sidecar/gateway/turns"
)

// Sessions whose clients wait go to the next leader first. See "Who waits is served first" in the decisions on the gateway.

// movingMax is how many sessions of each lane tell and get their state at a time. That leaves processors to the regions
// that hand over.
const movingMax = 16

var (
	// movingOrder is that of a transfer. Idle sessions do not rest, because their old server may be about to stop.
	movingOrder = turns.Config{Waiting: movingMax, Idle: movingMax, Within: 2 * time.Minute}
	// recoveringOrder is that after a failover. The idle sessions of several gateways leave room in the leader's queue of
	// logins, and at 50 a second they leave it processors too.
	recoveringOrder = turns.Config{Idle: 4, Rest: 80 * time.Millisecond}
)

// whenWaiting returns a channel that is closed when the client has a request waiting in the gateway, or at once if
// urgent is set. The caller holds mu.
func (s *session) whenWaiting(urgent bool) <-chan struct{} {
	waits := make(chan struct{})
	if s.transit.waits = waits; urgent || s.flow.Waiting() {
		s.noteWaiting()
	}
	return waits
}

// noteWaiting closes that channel. The caller holds mu.
func (s *session) noteWaiting() {
	if s.transit.waits != nil {
		close(s.transit.waits)
		s.transit.waits = nil
	}
}

// awaitTurn returns when a session that is held may move; false: it stays. A listener waits for notifications, so it is not idle.
func (g *Gateway) awaitTurn(life context.Context, s *session, stay <-chan struct{}) (end func(), ok bool) {
	s.mu.Lock()
	waits := s.whenWaiting(s.track.Usage().NamesListen)
	s.mu.Unlock()
	return g.sessions.moving.Await(life, waits, stay)
}

// awaitTurn returns when a session that has its plan may log in at the next leader. One that may hold a lock is not idle,
// because its client may do nothing but watch the connection. If it is certain to end, it does so without a login.
func (r *recovery) awaitTurn(ctx context.Context) (end func(), err error) {
	s, none := r.session, &state.Survey{}
	routines := cmp.Or(s.database.routines.Load(), none)
	s.mu.Lock()
	idle, calls := r.plan.Action == tracker.Continue && !r.plan.Doomed, &s.track.Usage().Calls
	changer := cmp.Or(r.formerChanger, r.greeted.Changer(calls), routines.ChangersBefore(none).Changer(calls))
	waits := s.whenWaiting(!idle || len(routines.ChangersOfAll()) > 0)
	s.mu.Unlock()
	if idle && changer != "" {
		return nil, &unkeptError{reason: changedUnseen(changer), replaced: true}
	}
	end, ok := r.gateway.sessions.recovering.Await(ctx, waits, nil)
	if !ok {
		return nil, errEnded
	}
	return end, nil
}
