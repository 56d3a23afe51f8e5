package gateway

import (
	"context"
	"errors"
	"fmt"

	"quorate/sidecar/gateway/routing"
	"quorate/sidecar/gateway/state"
	"quorate/sidecar/gateway/tracker"
)

// conclusion is how the open request of a kept session ends. A verdict holds under every later leader, so a
// recovery concludes once, however many servers it tries.
type conclusion struct {
	answer []byte // the rest of it, which the client has not got yet
	state  *state.State
	knows  tracker.KnownTypes
	loses  bool // the client learns that it has lost its transaction
}

// reach returns a session with the next leader that has the client's state. If that leader is lost too before
// the client has heard of it, reach goes on with the one after it.
func (r *recovery) reach(ctx context.Context, o routing.Request) (next *routing.Backend, leader routing.Leadership, err error) {
	g, s := r.gateway, r.session
	for {
		next, err = state.Open(o, s.otherDefaults, func(o routing.Request) (b *routing.Backend, err error) {
			b, leader, err = g.router.Reconnect(ctx, o, s.proof)
			return b, err
		})
		if err != nil {
			return nil, leader, err
		}
		s.mu.Lock()
		s.transit.next = next // the session closes it
		s.mu.Unlock()
		if shard, _ := g.leaders.ShardOf(o.Place); shard != leader.Shard {
			return nil, leader, errors.New("its schema has changed shards")
		}
		if err = r.enterWhileLed(ctx, next, leader); err == nil || r.refused || !r.isSucceeded(ctx, leader, o) {
			return next, leader, err
		}
		s.closeNext()
	}
}

// isSucceeded reports whether another leadership follows one with which a session has failed.
func (r *recovery) isSucceeded(ctx context.Context, leader routing.Leadership, o routing.Request) bool {
	ctx, cancel := context.WithTimeout(ctx, r.gateway.router.LeaderWait)
	defer cancel()
	return r.gateway.router.AwaitSuccessor(ctx, leader, o) == nil && ctx.Err() == nil
}

// enterWhileLed is enter that waits for no answer of a region which has ceased to lead.
func (r *recovery) enterWhileLed(ctx context.Context, next *routing.Backend, leader routing.Leadership) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(leader.Ctx, cancel)()
	spare := context.AfterFunc(ctx, func() { next.Conn.Close() })
	err := r.enter(ctx, next, leader)
	if !spare() && err == nil {
		return ctx.Err()
	}
	return err
}

// enter gives a server the session's state.
func (r *recovery) enter(ctx context.Context, next *routing.Backend, leader routing.Leadership) (err error) {
	s := r.session
	if err := r.admit(ctx, next, leader); err != nil {
		return err
	}
	if r.plan.Action == tracker.Resend {
		if err := s.awaitFresh(ctx, next.Region); err != nil {
			return fmt.Errorf("the next leader cannot show data that is new enough for its request: %w", err)
		}
	}
	c := r.conclude()
	r.reported, err = c.state.Restore(next, c.knows)
	if err == nil {
		err = r.honourChoice(next, c.loses)
	}
	if err == nil && r.plan.Doomed {
		err = state.FailBlock(next.Conn)
	}
	if err == nil && s.listening != nil {
		err = s.listening.move(ctx, next.Region)
	}
	return err
}

func (r *recovery) conclude() *conclusion {
	s := r.session
	s.mu.Lock()
	defer s.mu.Unlock()
	if r.concluded == nil {
		c := &conclusion{answer: s.track.Conclude(r.plan)} // which may confirm statements
		c.state, c.knows = r.state.After(s.track), s.track.KnownTypes()
		// A request is not sent again beside deferred statements.
		c.loses = r.plan.Doomed || r.plan.Unconfirmed || tracker.TellsLoss(c.answer) || r.plan.Action == tracker.Resend && len(c.state.Deferred) > 0
		r.concluded = c
	}
	return r.concluded
}

// giveUp tells the client of a session that ends what was concluded, if anything.
func (r *recovery) giveUp(why error) {
	s := r.session
	switch c := r.concluded; {
	case c == nil:
	case c.loses: // an error before the end would make the client believe that its session goes on
		s.mu.Lock()
		defer s.mu.Unlock()
		r.why = r.endsWithTransaction(why)
	default:
		_ = s.tell(c.answer) // it is true whatever becomes of the session
	}
}
