package lookup

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// Hundreds that ask at once need two answers: one may have been read before they asked.
func TestLookupsAreShared(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var l Shared[time.Time]
		var looked atomic.Int32
		look := func() time.Time {
			looked.Add(1)
			read := time.Now()
			time.Sleep(time.Second)
			return read
		}
		var all sync.WaitGroup
		for i := range 300 {
			all.Go(func() {
				time.Sleep(time.Duration(i) * time.Millisecond)
				asked := time.Now()
				read, err := l.Get(t.Context(), "role", asked, look)
				if err != nil || read.Before(asked) {
					t.Errorf("asked at %v, the answer is of %v: %v", asked, read, err)
				}
			})
		}
		all.Wait()
		if looked.Load() != 2 {
			t.Errorf("looked up %d times, want 2", looked.Load())
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		defer cancel()
		if _, err := l.Get(ctx, "role", time.Now(), look); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("a caller without time: %v", err)
		}
		synctest.Wait()
		time.Sleep(2 * time.Second)
	})
}
