package eventually

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"
)

// failing records how a test would have failed.
type failing struct {
	testing.TB
	failure string
}

func (f *failing) Fatalf(format string, args ...any) { f.failure = fmt.Sprintf(format, args...) }

func TestTrue(t *testing.T) {
	for _, c := range []struct {
		holdsAfter time.Duration
		failure    string
	}{{0, ""}, {time.Second / 2, ""}, {time.Second, ""}, {2 * time.Second, "the state: not within 1s"}} {
		synctest.Test(t, func(t *testing.T) {
			f, begun := &failing{TB: t}, time.Now()
			True(f, time.Second, "the state", func() bool { return time.Since(begun) >= c.holdsAfter })
			if f.failure != c.failure {
				t.Errorf("a state that holds after %v: the failure is %q, want %q", c.holdsAfter, f.failure, c.failure)
			}
		})
	}
}

func TestNoErrorTellsWhatItSawLast(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, looks := &failing{TB: t}, 0
		NoError(f, time.Minute, "the state", func(ctx context.Context) error {
			if looks++; looks < 3 {
				return fmt.Errorf("look %d", looks)
			}
			<-ctx.Done()
			return ctx.Err()
		})
		if want := "the state: not within 1m0s: look 2"; f.failure != want {
			t.Errorf("the failure is %q, want %q", f.failure, want)
		}
	})
}

func TestPollPausesLongerAfterACostlyLook(t *testing.T) {
	for cost, want := range map[time.Duration]time.Duration{0: time.Second, time.Second: 3 * time.Second, time.Minute: 5 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			var ended time.Time
			err := Poll(t.Context(), time.Hour, Pause{time.Second, 5 * time.Second}, func(context.Context) error {
				if !ended.IsZero() {
					return nil
				}
				time.Sleep(cost)
				ended = time.Now()
				return errors.New("not yet")
			})
			if pause := time.Since(ended); err != nil || pause != want {
				t.Errorf("after a look of %v the pause is %v, want %v: %v", cost, pause, want, err)
			}
		})
	}
}
