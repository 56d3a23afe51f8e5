package localserver

import (
	"context"
	"sync"
	"time"
)

const (
	// loginsMax is how many clients log in at this region's server at a time. The others wait in
	// the order in which they proved their passwords: a server that begins a thousand sessions at
	// once leaves no processor to anybody, and a leader whose sidecar gets none loses its lease.
	loginsMax = 16
	// loginSlow is when a log-in makes room for another one, after the server has begun it. It may
	// wait for a lock, or for what the server runs at each log-in.
	loginSlow = time.Second
)

// queue has clients log in one after the other. A channel serves in the order of arrival.
type queue chan struct{}

// turn is that of one client.
type turn struct {
	leave func()
	slow  *time.Timer // nil: the server has not begun
}

// await returns when it is the caller's turn, who calls end afterwards.
func (q queue) await(ctx context.Context) (*turn, error) {
	select {
	case q <- struct{}{}:
		return &turn{leave: sync.OnceFunc(func() { <-q })}, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// begun notes that the server has said something. Until then the connection may wait for the
// server to accept it, and further ones would only wait behind it.
func (t *turn) begun() {
	if t.slow == nil {
		t.slow = time.AfterFunc(loginSlow, t.leave)
	}
}

func (t *turn) end() {
	if t.slow != nil {
		t.slow.Stop()
	}
	t.leave()
}
