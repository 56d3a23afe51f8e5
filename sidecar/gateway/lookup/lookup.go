// Package lookup lets many callers share one answer to the same question.
package lookup

import (
	"context"
	"sync"
	"time"
)

// Shared has the answers to questions such as the verifier of a role's password:
// when leadership moves, hundreds of sessions ask at once, and there is one connection for it.
type Shared[T any] struct {
	mu      sync.Mutex
	running map[string]*running[T]
}

// running is one look, for all who wait for it.
type running[T any] struct {
	began time.Time
	ended chan struct{}
	found T // valid when ended is closed
}

// Get returns what look found, which must end by itself, in a call that began at a time or
// later. That time is not in the future.
func (l *Shared[T]) Get(ctx context.Context, key string, since time.Time, look func() T) (T, error) {
	for {
		l.mu.Lock()
		now := l.running[key]
		if now == nil {
			now = &running[T]{began: time.Now(), ended: make(chan struct{})}
			if l.running == nil {
				l.running = map[string]*running[T]{}
			}
			l.running[key] = now
			go l.run(key, now, look)
		}
		l.mu.Unlock()
		select {
		case <-now.ended:
		case <-ctx.Done():
			var none T
			return none, ctx.Err()
		}
		if !now.began.Before(since) {
			return now.found, nil
		}
	}
}

func (l *Shared[T]) run(key string, now *running[T], look func() T) {
	now.found = look()
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.running, key)
	close(now.ended)
}
