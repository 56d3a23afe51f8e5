package credentials

import (
	"net"
	"slices"
	"sync"
)

// Unknown are the connections to a port whose callers have yet to prove who they are. There
// is a bound on them, and the address that has most of them makes room.
type Unknown[C comparable] struct {
	max int

	mu    sync.Mutex
	from  map[string][]C // by address, the oldest first
	count int
}

// NewUnknown makes room for so many.
func NewUnknown[C comparable](most int) *Unknown[C] {
	return &Unknown[C]{max: most, from: map[string][]C{}}
}

// HostOf returns the address that a connection counts for.
func HostOf(conn net.Conn) string {
	host, _, err := net.SplitHostPort(conn.RemoteAddr().String())
	if err != nil {
		return conn.RemoteAddr().String()
	}
	return host
}

// Add adds a connection. If there are too many, it returns the one that must be closed, which
// choose takes from those of one address, the oldest first.
func (u *Unknown[C]) Add(host string, c C, choose func([]C) C) (surplus C) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.from[host] = append(u.from[host], c)
	if u.count++; u.count <= u.max {
		return surplus
	}
	var most []C
	for _, conns := range u.from {
		if len(conns) > len(most) {
			most = conns
		}
	}
	return choose(most)
}

// Remove removes a connection that is closed, or whose caller has proved who they are. It may be
// called again.
func (u *Unknown[C]) Remove(host string, c C) {
	u.mu.Lock()
	defer u.mu.Unlock()
	conns := u.from[host]
	i := slices.Index(conns, c)
	if i < 0 {
		return
	}
	u.count--
	if len(conns) == 1 {
		delete(u.from, host)
		return
	}
	u.from[host] = slices.Delete(conns, i, i+1)
}

// Len returns how many there are.
func (u *Unknown[C]) Len() int {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.count
}
