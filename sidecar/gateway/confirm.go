package gateway

import (
	"context"
	"sync"
	"time"
)

// cancelledWait is how long the gateway waits for a commit that the client has cancelled.
const cancelledWait = time.Second

// awaitCommit waits for a commit that the server has not waited for. It returns false when the session
// is over.
func (s *session) awaitCommit() bool {
	ctx, cancel := context.WithCancel(s.ctx)
	defer cancel()
	s.mu.Lock()
	b, wait := s.backend, s.track.Wait()
	var limit *time.Timer // nil: the client has not cancelled
	s.giveUp, s.giveUpSoon = cancel, sync.OnceFunc(func() { limit = time.AfterFunc(cancelledWait, cancel) })
	if wait.Cancelled {
		s.giveUpSoon()
	}
	if s.flow.Ended() {
		cancel()
	}
	s.mu.Unlock()
	err := s.confirm(ctx, b, wait.Applied)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.giveUp, s.giveUpSoon = nil, nil
	switch expired := limit != nil && !limit.Stop(); {
	case err == nil:
	case expired && s.track.Transaction() != "":
		s.endLocked(cancelledCommit())
	case limit != nil:
		s.endLocked(unconfirmed(b.Region))
	default:
		s.loseLocked(unconfirmed(b.Region))
	}
	if !s.flow.Ended() && !s.flow.Lost() {
		s.track.Awaited()
	}
	return !s.flow.Ended()
}
