package localserver

import (
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"maps"
	"sync"
	"time"

	"quorate/sidecar/gateway/refusal"
	"quorate/sidecar/gateway/routing"
)

const (
	// acceptedFor is how long after a success the sessions with the same password move side by side.
	acceptedFor = 2 * time.Second
	// refusedFor is how long a refusal is remembered. Every move ends sooner.
	refusedFor = 10 * time.Minute
)

// passwords keeps the sessions that move here from locking an account. If a password was changed since they logged
// in, a directory would count a failure for each of them. So one goes first, and the others share its refusal.
// The server gives the same refusal while its directory is down, so that says nothing about a session that logged in later.
type passwords struct {
	mu     sync.Mutex
	secret []byte
	trials map[[sha256.Size]byte]*trial // by a digest of role and password
}

// trial is what is known of one password of a role. passwords.mu guards all but turn.
type trial struct {
	turn    chan struct{} // holds a token while a session tries the password alone
	users   int
	at      time.Time // of the last answer
	refused error     // that answer; nil: the server has accepted the password
}

// try opens a session by login. One that was accepted before moves, and no client has just typed its password.
func (p *passwords) try(ctx context.Context, role string, proof *routing.Proof, login func() (*session, error)) (*session, error) {
	moves := proof.Accepted
	t, done := p.trialOf(role, proof.Password, moves)
	defer done()
	if moves {
		select {
		case t.turn <- struct{}{}:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
		pass := sync.OnceFunc(func() { <-t.turn })
		defer pass()
		p.mu.Lock()
		refused, at := t.refused, t.at
		p.mu.Unlock()
		if refused != nil && time.Since(at) < refusedFor && proof.AcceptedAt.Before(at) {
			return nil, refused
		}
		if refused == nil && time.Since(at) < acceptedFor {
			pass()
		}
	}
	b, err := login()
	if code := serversCode(err); err == nil || moves && (code == refusal.CodePassword || code == refusal.CodeNotAuthorized) {
		p.mu.Lock()
		t.at, t.refused = time.Now(), err
		p.mu.Unlock()
	}
	return b, err
}

// trialOf keeps a new trial only for a session that moves, so that strangers cannot fill the memory.
func (p *passwords) trialOf(role string, password []byte, keep bool) (_ *trial, done func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.trials == nil {
		p.secret, p.trials = []byte(rand.Text()), map[[sha256.Size]byte]*trial{}
	}
	mac := hmac.New(sha256.New, p.secret)
	mac.Write(append([]byte(role+"\x00"), password...))
	key := [sha256.Size]byte(mac.Sum(nil))
	t := p.trials[key]
	if t == nil {
		if t = (&trial{turn: make(chan struct{}, 1)}); keep {
			maps.DeleteFunc(p.trials, func(_ [sha256.Size]byte, old *trial) bool { return old.users == 0 && time.Since(old.at) > refusedFor })
			p.trials[key] = t
		}
	}
	t.users++
	return t, func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		t.users--
	}
}
