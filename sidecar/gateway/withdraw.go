package gateway

import (
	"errors"
	"os"
	"time"

	"quorate/sidecar/gateway/readbuffer"
	"quorate/sidecar/gateway/refusal"
)

// A request that no server has yet belongs to the gateway, which fails it if the client cancels.
// See docs/decisions/gateway.md#requests-that-no-server-has-yet.

const (
	// pipelinePause is how long a client must be silent before its cancelled pipeline counts as complete.
	pipelinePause = 10 * time.Millisecond
	// pipelineAnswersMax bounds the answers that wait for that.
	pipelineAnswersMax = 1 << 20
)

// withdraw fails the requests that begin with p, and all that the client has sent behind them. It tells the client only
// then: what that sends after an answer is a new request.
func (s *session) withdraw(in *readbuffer.Buffer, p []byte) {
	var answers []byte
	for complete := false; ; {
		s.mu.Lock()
		n, answer := s.track.Withdraw(p)
		within := s.track.Withdrawing()
		s.mu.Unlock()
		answers, p = append(answers, answer...), p[n:]
		if n == 0 && len(p) > 0 { // the client's goodbye
			break
		}
		var err error
		if len(p) == 0 && !complete {
			p, complete, err = s.readPipeline(in)
		}
		complete = complete || len(answers) > pipelineAnswersMax
		if complete {
			err, answers = errors.Join(err, s.tell(answers)), nil // a client may wait for the error before it sends Sync
		}
		if err == nil && complete && within && len(p) == 0 {
			p, err = in.Read(s.client)
		}
		if err != nil || complete && !within {
			break
		}
	}
	if len(p) > 0 {
		in.Keep(p)
		in.Again()
	}
	_ = s.tell(answers) // the client may be gone
	s.mu.Lock()
	defer s.mu.Unlock()
	s.flow.Done()
	s.changed.Broadcast()
	if s.track.Behind() && !s.catchingUp && !s.flow.Ended() {
		s.catchingUp = true
		s.movers.Go(s.catchUp)
	}
}

// readPipeline returns more of what the client has sent, or reports that there is none.
func (s *session) readPipeline(in *readbuffer.Buffer) (p []byte, complete bool, err error) {
	_ = s.client.SetReadDeadline(time.Now().Add(pipelinePause))
	p, err = in.Read(s.client)
	_ = s.client.SetReadDeadline(time.Time{})
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return p, len(p) == 0 && !hasSent(s.socket), nil // on a busy machine the time may be over before the read begins
	}
	return p, false, err
}

// catchUp fails or ends the server's transaction as the withdrawn requests have the client's, as soon as there is a server.
func (s *session) catchUp() {
	s.mu.Lock()
	if !s.await(s.flow.MayCatchUp) {
		s.mu.Unlock()
		return
	}
	own, b := s.track.CatchUp(), s.backend
	s.catchingUp = false
	s.mu.Unlock()
	_, _ = b.Conn.Write(own) // down learns why it fails
}

// cancelledInPart ends a session whose server cannot be made to fail a request that the client has cancelled.
func cancelledInPart() *refusal.Error {
	why := refusal.New(refusal.CodeAdminShutdown, "terminating connection because a request was cancelled while it waited in the gateway")
	why.Detail, why.Hint = "The rest of the request was not run.", comeBack
	return why
}
