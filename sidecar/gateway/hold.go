package gateway

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"quorate/sidecar/gateway/readbuffer"
	"quorate/sidecar/gateway/refusal"
	"quorate/sidecar/gateway/routing"
	"quorate/sidecar/gateway/tracker"
)

// committedWithin is how long the answer to a COMMIT may take to arrive when another region leads.
const committedWithin = time.Second

var (
	errOverdue  = errors.New("its transaction did not end in time")
	errNoServer = errors.New("it has ended, or lost its server")
)

// hold keeps what the client sends from its server as soon as the session is idle, and returns
// then.
func (s *session) hold(ctx context.Context) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.holdLocked(ctx)
}

// holdLocked is hold for a caller that holds mu, which is free while it waits.
func (s *session) holdLocked(ctx context.Context) error {
	if !s.flow.Hold() {
		return errNoServer
	}
	for !s.flow.Ended() {
		if s.flow.AtRest(s.position()) {
			return nil
		}
		s.mu.Unlock()
		var err error
		select {
		case <-s.transit.idled:
		case <-ctx.Done():
			err = errOverdue
		}
		s.mu.Lock()
		if err != nil {
			return err
		}
	}
	return errEnded
}

// holdWhileLed is hold for a session whose region hands over. A transaction that is still open when
// another region leads has locks that exclude nobody, so its client hears nothing more of it.
func (s *session) holdWhileLed(ctx context.Context, leader routing.Leadership, stay <-chan struct{}) error {
	ctx, cancel := context.WithCancel(ctx)
	var watching sync.WaitGroup
	defer watching.Wait()
	defer cancel()
	watching.Go(func() {
		defer cancel()
		select {
		case <-leader.Ctx.Done():
			if s.freeze() {
				select {
				case <-time.After(committedWithin):
				case <-ctx.Done():
				}
			}
		case <-stay:
		case <-ctx.Done():
		}
	})
	return s.hold(ctx)
}

// freeze follows the start of another region's leadership. It keeps what the client sends from a transaction that has not
// written, and that transaction's answers from the client. It reports whether the transaction has written.
func (s *session) freeze() (written bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.flow.Freeze()
	written = s.track.Transaction() != ""
	if !written && !s.track.Idle() {
		s.endLocked(s.overdue())
	}
	return written
}

// overdue says why a session ends whose transaction was open when its region handed over. The caller holds mu.
func (s *session) overdue() *refusal.Error {
	why := notMoved(s.leader, errOverdue)
	if s.track.Due() {
		why.Detail += " " + mayHaveCommitted
	}
	return why
}

// sessionLocks are the functions whose answer says that the client holds a lock beyond its transaction.
var sessionLocks = []string{"pg_advisory_lock", "pg_advisory_lock_shared", "pg_try_advisory_lock", "pg_try_advisory_lock_shared"}

// heardFrozen is heard for a session whose region may have handed over. Locks there exclude nobody, so an
// answer leaves only if its transaction has written, or has ended without leaving a lock before another region
// is known to lead. The region ends transactions that have written before it hands over. Any other answer ends
// the session. The caller holds mu.
func (s *session) heardFrozen(b *routing.Backend, in *readbuffer.Buffer, p []byte) ([]byte, tracker.Event) {
	t := s.track
	due, wrote, last, midMessage := t.Due(), t.Transaction() != "", t.LastTransaction(), t.MidMessage()
	pass, e := s.heard(b, in, p)
	s.transit.wrote = s.transit.wrote || wrote // the end of a COMMIT's answer may arrive by itself
	over := (s.leader.Ctx.Err() == nil || s.transit.wrote) && t.Idle() && !slices.ContainsFunc(sessionLocks, t.Usage().Calls.Has)
	if len(pass) == 0 || !due || wrote || t.LastTransaction() != last || over {
		return pass, e
	}
	s.endLocked(s.overdue())
	if midMessage {
		s.client.Close() // an error would arrive within that message
	}
	return nil, e
}

// isFrozen reports whether the session's region has stopped waiting for it, and has not said since that it stays.
func (s *session) isFrozen() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.flow.Frozen()
}

// pause holds the client until its server takes writes again.
func (g *Gateway) pause(life context.Context, s *session, stay <-chan struct{}, done func()) {
	ctx, cancel := context.WithTimeout(life, moveWithin)
	defer cancel()
	_ = s.hold(ctx) // only the place of a session can move
	done()
	select {
	case <-stay:
	case <-ctx.Done():
	}
	g.resume(s)
}

// resume continues the session with the server that it has, unless another region leads all
// the same.
func (g *Gateway) resume(s *session) {
	s.mu.Lock()
	s.releaseLocked()
	s.mu.Unlock()
	g.watch(s)
}

func (s *session) releaseLocked() {
	s.flow.Release()
	if s.reading == nil || !s.reading.asks { // that question is not the move's
		s.asking = nil
	}
	s.track.Detach(false)
	s.unpark()
}
