package health

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestWaitIsNamedAndFailsAtItsLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var b Board
		shown := func() (texts string) {
			for _, p := range b.Report("main", time.Now()).Notes() {
				texts += p.Text
			}
			return texts
		}
		for _, limit := range []time.Duration{time.Minute, 2 * time.Minute} { // it doubles after a failure
			begun := time.Now()
			err := b.Watch(t.Context(), Demotion, func(ctx context.Context) error {
				WaitFor(ctx, "a quick step", waitReported)
				if time.Sleep(waitReported - time.Second); shown() != "" || !b.ChangesRole() {
					t.Errorf("during a quick step HEALTH has %q", shown())
				}
				begun = time.Now()
				WaitFor(ctx, "the fence", time.Minute)
				if time.Sleep(waitReported); !strings.Contains(shown(), "has waited 5s for the fence") {
					t.Errorf("during a slow step HEALTH has %q", shown())
				}
				<-ctx.Done()
				return ctx.Err()
			})
			if !errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled) || !strings.Contains(err.Error(), "the fence") || time.Since(begun) != limit {
				t.Errorf("after %v: %v", time.Since(begun), err)
			}
			if shown() != "" || b.ChangesRole() {
				t.Errorf("afterwards HEALTH has %q", shown())
			}
		}
	})
}
