package turns

import (
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// Clients send their requests at any time, beside idle sessions that take much longer than Within altogether. Each gets its
// turn behind those that wait too and behind nobody else, and every idle session gets one in the end.
func TestIdleSessionsDelayNobody(t *testing.T) {
	const idle, clients, lasts = 300, 6, time.Second
	for seed := range uint64(20) {
		synctest.Test(t, func(t *testing.T) {
			r := rand.New(rand.NewPCG(seed, 0))
			cfg := Config{Waiting: r.IntN(4), Idle: 1 + r.IntN(3), Rest: time.Duration(r.IntN(100)) * time.Millisecond, Within: 10 * lasts}
			q := New(cfg)
			var running atomic.Int32
			var sessions sync.WaitGroup
			for i := range idle + clients {
				waits, at := make(chan struct{}), time.Now().Add(time.Duration(r.IntN(5000))*time.Millisecond)
				if i >= idle {
					time.AfterFunc(time.Until(at), func() { close(waits) })
				}
				sessions.Go(func() {
					end, ok := q.Await(t.Context(), waits, nil)
					if !ok {
						t.Errorf("seed %d: session %d gets no turn", seed, i)
						return
					}
					defer end()
					if i >= idle && time.Since(at) >= clients*lasts {
						t.Errorf("seed %d: a client has waited for %v", seed, time.Since(at))
					}
					if n := int(running.Add(1)); cfg.Waiting > 0 && n > cfg.Waiting+cfg.Idle {
						t.Errorf("seed %d: %d sessions have a turn", seed, n)
					}
					time.Sleep(lasts)
					running.Add(-1)
				})
				synctest.Wait()
			}
			sessions.Wait()
			time.Sleep(cfg.Rest)
		})
	}
}
