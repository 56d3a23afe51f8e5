package gateway

import (
	"context"
	"io"
)

// ownExchange is a question of the gateway to the server of a session. The client hears nothing of it.
type ownExchange struct {
	io.Reader // the server's answers
	io.Writer

	// end gives the server's messages to the client again if the answer was complete. Otherwise the
	// rest of it is dropped, and the caller ends the session.
	end func(complete bool)
}

// askLocked begins an exchange with the server of a session that is quiet. Reading fails when ctx ends.
// The caller holds mu.
func (s *session) askLocked(ctx context.Context) ownExchange {
	answers, w := io.Pipe()
	s.asking = w
	if s.silent == s.backend || s.flow.Ended() {
		w.CloseWithError(errEnded)
	}
	stop := context.AfterFunc(ctx, func() { answers.CloseWithError(ctx.Err()) })
	return ownExchange{answers, s.backend.Conn, func(complete bool) {
		if stop(); !complete {
			answers.Close()
			return
		}
		s.mu.Lock()
		s.asking = nil
		s.changed.Broadcast()
		s.mu.Unlock()
		answers.CloseWithError(errAnswered)
	}}
}
