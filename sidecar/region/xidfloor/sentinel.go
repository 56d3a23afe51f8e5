package xidfloor

import (
	"context"

	"quorate/replication/pgsession"
	"quorate/replication/xid"
	"quorate/tick"
)

// sentinel has a leader's server watch its own counter, so that the sidecar and the other regions can sleep while
// that moves slowly. It has its own session, because a step must not wait for it. Whenever it is not ready, the
// Keeper reads the counter itself.
type sentinel struct {
	keeper *Keeper
	limits chan uint64   // is received from only while the session is ready
	ended  chan struct{} // gets a token at the end of each watch
}

func newSentinel(k *Keeper) *sentinel {
	return &sentinel{keeper: k, limits: make(chan uint64), ended: make(chan struct{}, 1)}
}

// post reports whether a watch has begun. That ends within an interval after the counter has passed limit.
func (s *sentinel) post(limit uint64) bool {
	select {
	case s.limits <- limit:
		return true
	default:
		return false
	}
}

// run keeps a session while the region leads, until ctx ends.
func (s *sentinel) run(ctx context.Context) {
	for tick.Wait(ctx, tick.Idle) == nil {
		if !s.leads() {
			continue
		}
		if err := s.serve(ctx); err != nil && ctx.Err() == nil {
			s.keeper.cfg.Logger.Debug("cannot have PostgreSQL watch its transaction ids: asking for them instead", "err", err)
			_ = tick.Sleep(ctx, idleEvery)
		}
	}
}

func (s *sentinel) leads() bool {
	s.keeper.mu.Lock()
	defer s.keeper.mu.Unlock()
	return s.keeper.last.leading && s.keeper.last.err == nil
}

func (s *sentinel) serve(ctx context.Context) error {
	conn, err := s.keeper.cfg.ConnectToWatch(ctx)
	if err != nil {
		return err
	}
	defer pgsession.Close(conn)
	for err = xid.PrepareWatch(ctx, conn); err == nil && ctx.Err() == nil && s.leads(); {
		select {
		case limit := <-s.limits:
			watching, cancel := context.WithTimeout(ctx, idleEvery+stepWithin)
			err = xid.Watch(watching, conn, limit, interval, idleEvery)
			cancel()
			s.ended <- struct{}{}
		case <-tick.After(tick.Idle):
		case <-ctx.Done():
		}
	}
	return err
}
