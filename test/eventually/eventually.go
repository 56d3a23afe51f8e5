// Package eventually waits for a state, so that no test has to guess when it is reached.
//
// What is repeated should only look. A command runs once, after the wait for its precondition:
// repeating it would hide a failure that an operator would see.
package eventually

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"testing"
	"time"
)

// Pause bounds the time between two looks. Within these bounds it is three times as long as
// the last look took, so that a costly one does not delay what it waits for.
type Pause struct{ Min, Max time.Duration }

// True fails the test unless a cheap condition holds within the time given.
func True(t testing.TB, within time.Duration, what string, holds func() bool) {
	t.Helper()
	err := Poll(context.Background(), within, Pause{2 * time.Millisecond, 20 * time.Millisecond}, func(context.Context) error {
		if !holds() {
			return errFalse
		}
		return nil
	})
	// The time may have passed while this process did not run.
	if err != nil && !holds() {
		t.Fatalf("%s: not within %v", what, within)
	}
}

var errFalse = errors.New("the condition is false")

// NoError fails the test, with look's last error, unless look succeeds within the time given.
func NoError(t testing.TB, within time.Duration, what string, look func(context.Context) error) {
	t.Helper()
	if err := Poll(context.Background(), within, Pause{50 * time.Millisecond, 500 * time.Millisecond}, look); err != nil {
		t.Fatalf("%s: %v", what, err)
	}
}

// Poll calls look until it succeeds, the time has passed or ctx ends, and at least once. The error
// wraps look's last one, but not that of an interrupted call if there was an earlier one.
func Poll(ctx context.Context, within time.Duration, pause Pause, look func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, within)
	defer cancel()
	var last error
	for {
		begun := time.Now()
		err := look(ctx)
		if err == nil {
			return nil
		}
		if ctx.Err() == nil {
			last = err
		}
		select {
		case <-ctx.Done():
		case <-time.After(min(max(pause.Min, 3*time.Since(begun)), pause.Max)):
		}
		if ctx.Err() != nil {
			return fmt.Errorf("not within %v: %w", within, cmp.Or(last, err))
		}
	}
}
