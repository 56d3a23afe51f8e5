package localserver

import (
	"bytes"
	"fmt"
	"net"
	"slices"
	"sync"
	"time"

	"quorate/sidecar/gateway/refusal"
	"quorate/sidecar/gateway/routing"
	"quorate/sidecar/host/socket"
	"quorate/sidecar/postgres/pgwire"
)

// Pool has sessions with this region's server whose clients have left in order. The next client
// that asks for the same gets one of them instead of a new session, if gateway.reuse_sessions is set.
type Pool struct {
	lasting time.Duration // after its log-in; 0: none is kept

	mu     sync.Mutex
	closed bool
	all    []*pooled      // the one that was left last is the last
	barred map[string]int // by database: see bar
}

// NewPool returns a Pool that keeps a session until it has lasted for some time; 0: it keeps none.
func NewPool(lasting time.Duration) *Pool { return &Pool{lasting: lasting, barred: map[string]int{}} }

// Kept says for each session what its last client had asked for. The one that was left last is the last.
func (s *Pool) Kept() (asked []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, one := range s.all {
		asked = append(asked, one.asked)
	}
	return asked
}

const (
	// PooledMax bounds the sessions: each occupies one of the server's connections, of which it has 100 by default.
	PooledMax = 20
	// endWithin is how long the server may take to end one.
	endWithin = 2 * time.Second
)

// pooled is a session that another client may have.
type pooled struct {
	of       *Pool
	database string
	asked    string // see asks
	greeting []byte
	until    time.Time
	expiry   *time.Timer
	backend  *session
}

// asks identifies what a client asks for: two that ask for the same get sessions that differ in
// nothing. If the role, its password, rights or settings were changed meanwhile, it is not the same.
func (a *localAttempt) asks() string {
	setting, address := a.addressSetting() // a backend keeps the address with which it began
	return fmt.Sprintf("%t %d %q %s=%s %x %s", a.request.Writes, uint64(a.target.id), a.request.Parameters, setting, address, a.password.StoredKey, a.password.Login)
}

// lend notes that another client may have a new session later. One with a database that is not
// replicated would keep that from being dropped or copied. One without a digest of its login is not lent
// either: the next client would skip the database's login trigger.
func (s *Pool) lend(a *localAttempt, b *session) {
	if s.lasting > 0 && a.password.Login != "" && !a.request.Early && a.slots == nil && !a.apart() && a.Demand() == routing.DemandSCRAM {
		one := &pooled{of: s, database: a.target.name, asked: a.asks(), greeting: bytes.Clone(b.Greeting), until: time.Now().Add(s.lasting), backend: b}
		b.Reuse = one.leave
	}
}

// take returns a session for a client that has proved its password; nil: there is none.
func (s *Pool) take(a *localAttempt) *session {
	if s.lasting == 0 || a.request.Early || a.slots != nil || a.Demand() != routing.DemandSCRAM {
		return nil
	}
	for asked := a.asks(); ; {
		one := s.find(asked)
		if one == nil {
			return nil
		}
		b := one.backend
		placed := !a.request.Writes || b.Place != (routing.Place{}) || !a.local.leaders.Many()
		if placed && socket.Quiet(b.socket()) {
			b.Greeting = bytes.Clone(one.greeting)
			return b
		}
		b.Close() // the server has ended it, or changed a setting that clients are told of
	}
}

func (s *Pool) find(asked string) *pooled {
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

// leave keeps the session for another client.
func (one *pooled) leave() {
	b, s := one.backend, one.of
	s.mu.Lock()
	defer s.mu.Unlock()
	rest := time.Until(one.until)
	if s.closed || rest <= 0 || s.barred[one.database] > 0 {
		b.Close()
		return
	}
	if len(s.all) >= PooledMax {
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
	one.backend.Close()
}

// Clear ends all sessions, and returns how many there were. The server has their connections back
// then, unless it is too slow.
func (s *Pool) Clear() int { return s.end(func(*pooled) bool { return true }) }

// bar ends the sessions with a database, and keeps none until unbar is called.
func (s *Pool) bar(database string) (unbar func()) {
	s.mu.Lock()
	s.barred[database]++
	s.mu.Unlock()
	s.end(func(one *pooled) bool { return one.database == database })
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.barred[database]--; s.barred[database] == 0 {
			delete(s.barred, database)
		}
	}
}

// end is Clear for some sessions.
func (s *Pool) end(unwanted func(*pooled) bool) int {
	s.mu.Lock()
	var all []*pooled
	s.all = slices.DeleteFunc(s.all, func(one *pooled) bool {
		if unwanted(one) && one.expiry.Stop() {
			all = append(all, one)
		}
		return unwanted(one)
	})
	s.mu.Unlock()
	for _, one := range all {
		_, _ = one.backend.Conn.Write(pgwire.Goodbye) // it may have ended
	}
	for _, one := range all {
		if conn, ok := one.backend.Conn.(net.Conn); ok {
			_ = conn.SetReadDeadline(time.Now().Add(endWithin))
			_, _ = conn.Read(make([]byte, 1)) // until the server has closed it
		}
		one.backend.Conn.Close()
	}
	return len(all)
}

// Close ends all sessions, also those that are left later.
func (s *Pool) Close() {
	s.mu.Lock()
	s.closed = true
	s.mu.Unlock()
	s.Clear()
}

// isFull reports whether the server refused a client because there are too many sessions.
func isFull(err error) bool { return serversCode(err) == refusal.CodeTooMany }

// socket returns the connection with this region's server; nil if there is none, or it has unread bytes.
func (b *session) socket() net.Conn {
	conn, _ := b.Conn.(net.Conn)
	for {
		wrapper, wraps := conn.(interface{ Unwrap() net.Conn })
		if !wraps {
			return conn
		}
		conn = wrapper.Unwrap()
	}
}
