// Package tick makes the periodic work of a process fall on the same moments. Waking a process costs more than
// most of that work, so fifty loops that wait here cost an idle sidecar little more than one.
//
// A wait for a period ends at the next multiple of that period, counted from the start of the process. So it is
// never longer than the period, and the first one may be much shorter. Periods should divide Idle, or be
// multiples of it. Each process has its own moments, so that the sidecars of one machine do not all wake at once.
package tick

import (
	"context"
	"time"
)

// Idle is the shortest period of a loop that has nothing to do.
const Idle = 500 * time.Millisecond

var began = time.Now()

// Until returns how long it is until the next multiple of period.
func Until(period time.Duration) time.Duration {
	past := time.Since(began) % period
	if past < 0 { // the clock of testing/synctest is earlier than any process
		past += period
	}
	return period - past
}

// After returns a channel that receives at the next multiple of period.
func After(period time.Duration) <-chan time.Time { return time.After(Until(period)) }

// Wait returns nil at the next multiple of period, or the error of ctx if that ends first.
func Wait(ctx context.Context, period time.Duration) error { return Sleep(ctx, Until(period)) }

// WaitIdle is Wait for a loop that needs its short period only after an event. Without one, it waits for Idle.
func WaitIdle(ctx context.Context, period time.Duration, event <-chan struct{}) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-After(Idle):
		return nil
	case <-event:
		return Wait(ctx, period)
	}
}

// Sleep returns nil after the whole of d, or the error of ctx if that ends first. It is for pauses and
// retries, which an idle process does not have.
func Sleep(ctx context.Context, d time.Duration) error {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-timer.C:
		return nil
	}
}
