package gateway

import (
	"context"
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
	if wait.Cancelled {
		defer time.AfterFunc(cancelledWait, cancel).Stop()
	}
	s.giveUp = cancel
	if s.flow.Ended() {
		cancel()
	}
	s.mu.Unlock()
	err := s.confirm(ctx, b, wait.Applied)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.giveUp = nil
	if err != nil && wait.Cancelled {
		s.endLocked(unconfirmed(b.Region))
	} else if err != nil {
		s.loseLocked(unconfirmed(b.Region))
	}
	if !s.flow.Ended() && !s.flow.Lost() {
		s.track.Awaited()
	}
	return !s.flow.Ended()
}
