package gateway

import (
	"bytes"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/sidecar/gateway/tracker"
	"quorate/sidecar/pgwire"
	"quorate/sidecar/socket"
)

// backendPool are sessions with this region's server whose clients have left in order. The next client
// that asks for the same gets one of them instead of a new session, if gateway.reuse_sessions is set.
type backendPool struct {
	lasting time.Duration // after its log-in; 0: none is kept
	traces  traces

	mu     sync.Mutex
	closed bool
	all    []*pooled // the one that was left last is the last
}

// pooledMax bounds them: each occupies one of the server's connections, of which it has 100 by default.
const pooledMax = 20

// pooled is a session that another client may have.
type pooled struct {
	of       *backendPool
	asked    string // see asks
	greeting []byte
	until    time.Time
	expiry   *time.Timer
	backend  *backend
}

// asks identifies what a client asks for: two that ask for the same get sessions that differ in
// nothing. If the role, its password, rights or settings were changed meanwhile, it is not the same.
func (a *localAttempt) asks() string {
	return fmt.Sprintf("%t %q %x %s", a.request.writes, a.request.parameters, a.password.StoredKey, a.password.Login)
}

// lend notes that another client may have a new session later. One with another database than the
// replicated one would keep that from being dropped or copied.
func (s *backendPool) lend(a *localAttempt, b *backend) {
	if s.lasting > 0 && !a.request.early && a.slots == nil && !a.local.apart(a.request.parameters) {
		b.pooled = &pooled{of: s, asked: a.asks(), greeting: bytes.Clone(b.greeting), until: time.Now().Add(s.lasting), backend: b}
	}
}

// take returns a session for a client that has proved its password; nil: there is none.
func (s *backendPool) take(a *localAttempt) *backend {
	if s.lasting == 0 || a.request.early || a.slots != nil {
		return nil
	}
	for asked := a.asks(); ; {
		one := s.find(asked)
		if one == nil {
			return nil
		}
		b := one.backend
		placed := !a.request.writes || b.place != (place{}) || !a.local.leaders.many()
		if placed && socket.Quiet(b.socket()) {
			b.greeting = bytes.Clone(one.greeting)
			return b
		}
		b.close() // the server has ended it, or changed a setting that clients are told of
	}
}

func (s *backendPool) find(asked string) *pooled {
	s.mu.Lock()
	defer s.mu.Unlock()
	for i, one := range slices.Backward(s.all) {
		if one.asked == asked && one.expiry.Stop() {
			s.all = slices.Delete(s.all, i, i+1)
			return one
		}
	}
	return nil
}

// leave keeps the session for another client, unless that could notice how the last one has used it.
func (one *pooled) leave(used *tracker.Usage) {
	b, s := one.backend, one.of
	if b.detach != nil {
		b.detach()
		b.detach = nil
	}
	if conn, ok := b.conn.(net.Conn); !ok || s.traces.left(conn, used) {
		b.close()
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	rest := time.Until(one.until)
	if s.closed || rest <= 0 {
		b.close()
		return
	}
	if len(s.all) >= pooledMax {
		s.all[0].expiry.Reset(0) // nobody has asked for it for longest
	}
	one.expiry = time.AfterFunc(rest, one.expire)
	s.all = append(s.all, one)
}

func (one *pooled) expire() {
	s := one.of
	s.mu.Lock()
	s.all = slices.DeleteFunc(s.all, func(other *pooled) bool { return other == one })
	s.mu.Unlock()
	one.backend.close()
}

// clear ends all of them, and returns how many there were. The server has their connections back
// then, unless it is too slow.
func (s *backendPool) clear() int {
	s.mu.Lock()
	var all []*pooled
	for _, one := range s.all {
		if one.expiry.Stop() {
			all = append(all, one)
		}
	}
	s.all = nil
	s.mu.Unlock()
	for _, one := range all {
		_, _ = one.backend.conn.Write(goodbye) // it may have ended
	}
	for _, one := range all {
		if conn, ok := one.backend.conn.(net.Conn); ok {
			_ = conn.SetReadDeadline(time.Now().Add(farewellWithin))
			_, _ = conn.Read(make([]byte, 1)) // until the server has closed it
		}
		one.backend.conn.Close()
	}
	return len(all)
}

func (s *backendPool) close() {
	s.mu.Lock()
	s.closed = true
	s.mu.Unlock()
	s.clear()
}

// isFull reports whether the server refused a client because there are too many sessions.
func isFull(err error) bool {
	var r *refusal
	return errors.As(err, &r) && r.raw != nil && pgwire.ErrorCode(r.raw[pgwire.HeaderBytes:]) == codeTooMany
}

// discardAll makes a session as it was after its log-in. As a simple query it also removes the
// unnamed statement.
var discardAll = func() []byte {
	b, err := (&pgproto3.Query{String: "DISCARD ALL"}).Encode(nil)
	if err != nil {
		panic(err) // it is short enough
	}
	return b
}()

// clears reports whether the server is to get discardAll instead of p, which the client has sent: that
// is its goodbye, and another client may have the session. The caller holds mu.
func (s *session) clears(p []byte) bool {
	t := s.track
	return s.backend.pooled != nil && bytes.Equal(p, goodbye) && t.Quiet() && t.Status() == tracker.Idle && !t.EverCancelled() &&
		!s.flow.Holding() && s.asking == nil && !s.flow.Ended() &&
		!t.Usage().Sets && !t.Usage().Computed // a custom setting would be empty afterwards, instead of missing
}

// cleared reports whether the server has answered that. The caller holds mu.
func (s *session) cleared() bool { return s.flow.Clearing() && !s.track.Due() }
