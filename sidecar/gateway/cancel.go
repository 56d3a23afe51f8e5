package gateway

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"os"
	"sync"
	"time"

	"quorate/sidecar/gateway/readbuffer"
	"quorate/sidecar/gateway/refusal"
	"quorate/sidecar/gateway/routing"
	"quorate/sidecar/gateway/turns"
	"quorate/sidecar/host/config"
	"quorate/sidecar/postgres/pgwire"
	"quorate/sidecar/status/fanout"
)

// A client's cancel key has the process number of its first server session, and a secret of the gateway's.
// A cancel request may arrive in any region, which then asks all others.
const (
	shortSecretBytes = 4  // in protocol 3.0
	longSecretBytes  = 32 // from protocol 3.2 on
)

// sessions are the open ones, by their cancel keys.
type sessions struct {
	limits config.Gateway

	moving, recovering *turns.Queue // in which they go to the next leader

	mu    sync.Mutex
	all   map[keyDigest]*session
	hosts map[string]int // how many there are from each address
}

// keyDigest stands for a cancel key, so that the time of a look-up reveals nothing of a secret.
type keyDigest [sha256.Size]byte

func digestOf(key pgwire.CancelKey) keyDigest {
	return sha256.Sum256(append(binary.BigEndian.AppendUint32(nil, key.Process), key.Secret...))
}

func newSessions(limits config.Gateway) *sessions {
	return &sessions{limits: limits, all: map[keyDigest]*session{}, hosts: map[string]int{},
		moving: turns.New(movingOrder), recovering: turns.New(recoveringOrder)}
}

// add gives a session its cancel key; process is that of its server session. It returns an
// error if there are too many sessions.
func (s *sessions) add(one *session, process, minor uint32) error {
	size := shortSecretBytes
	if minor >= pgwire.LongKeyMinor {
		size = longSecretBytes
	}
	secret := make([]byte, size)
	s.mu.Lock()
	defer s.mu.Unlock()
	var r *refusal.Error
	switch {
	case len(s.all) >= s.limits.SessionsMax:
		r = refusal.New(refusal.CodeTooMany, "the gateway has %d sessions, which is the limit", len(s.all))
		r.Hint = "The setting gateway.sessions_max of the sidecar is the limit."
	case s.hosts[one.host] >= s.limits.SessionsPerAddressMax:
		r = refusal.New(refusal.CodeTooMany, "the gateway has %d sessions from address %s, which is the limit", s.hosts[one.host], one.host)
		r.Hint = "The setting gateway.sessions_per_address_max of the sidecar is the limit."
	}
	if r != nil {
		return r
	}
	for taken := true; taken; taken = s.all[digestOf(one.key)] != nil {
		_, _ = rand.Read(secret) // never fails
		one.key = pgwire.CancelKey{Process: process, Secret: string(secret)}
	}
	s.all[digestOf(one.key)] = one
	s.hosts[one.host]++
	return nil
}

func (s *sessions) remove(one *session) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.all, digestOf(one.key))
	if s.hosts[one.host]--; s.hosts[one.host] == 0 {
		delete(s.hosts, one.host)
	}
}

func (s *sessions) find(key pgwire.CancelKey) *session {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.all[digestOf(key)]
}

// writing lists the sessions that belong where a leader is.
func (s *sessions) writing() (all []*session) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, one := range s.all {
		if one.request.Writes {
			all = append(all, one)
		}
	}
	return all
}

func (s *sessions) count() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.all)
}

// cancel passes on a client's request, to the region whose gateway has the session. The
// client gets no answer, whatever happens.
func (g *Gateway) cancel(ctx context.Context, key pgwire.CancelKey) {
	ctx, stop := context.WithTimeout(ctx, routing.CancelWithin)
	defer stop()
	if g.cancelHere(ctx, key) {
		return
	}
	fanout.Tell(ctx, g.cfg.Region.Others(), fanout.OwnLimit, func(ctx context.Context, region string) {
		if found, _ := g.router.CancelClient(ctx, region, key); found { // a region that is down has no sessions
			stop() // the client waits for the end of its connection
		}
	})
}

// cancelHere cancels what a session of this gateway runs, and what its client has sent that no server has yet.
func (g *Gateway) cancelHere(ctx context.Context, key pgwire.CancelKey) (found bool) {
	s := g.sessions.find(key)
	if s == nil {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	b, runs := s.backend, !s.flow.RunsNothing(s.position())
	s.track.CancelSent()
	defer s.track.CancelArrived()
	s.cancelled = true
	if s.giveUp != nil {
		s.giveUpSoon()
	}
	if s.flow.Waiting() {
		s.cancelledAt = time.Now()
	}
	if s.flow.Cancel() {
		s.reading.interrupt()
		s.changed.Broadcast()
	}
	if runs {
		s.mu.Unlock()
		if err := g.router.Cancel(ctx, b); err != nil {
			g.cfg.Logger.Warn("cancel request failed", "peer_region", b.Region, "err", err)
		}
		s.mu.Lock()
	}
	return true
}

// watchClient ends the session if its client gives up a wait that does not notice that by itself. The goroutine that reads from the
// client calls it before each wait, and unwatchClient when it goes on. The caller holds mu.
func (s *session) watchClient() {
	if s.stopWatching != nil {
		return
	}
	s.stopWatching = poll(&s.mu, func() {
		switch at := s.position(); {
		case s.flow.MayForget(at) && hasLeft(s.socket):
			s.track.Left()
			s.endLocked(nil)
		case s.flow.OwesFailure(at) && time.Since(s.cancelledAt) >= cancelledWait: // the server does not answer a question of the gateway
			s.endLocked(cancelledInPart())
		}
	})
}

// unwatchClient ends watchClient. The caller holds mu.
func (s *session) unwatchClient() {
	if s.stopWatching != nil {
		s.stopWatching()
		s.stopWatching = nil
	}
}

// owesAnswer reports whether the client has a request open. The caller holds mu.
func (s *session) owesAnswer() bool { return s.track.Due() || s.flow.Waiting() || s.flow.Unanswered() }

// A request that no server has yet belongs to the gateway, which fails it if the client cancels.
// Such a request is never forwarded, because a short write would outrun a forwarded cancel.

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
