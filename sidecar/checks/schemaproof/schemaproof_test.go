package schemaproof

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"quorate/sidecar/status/health"
	"quorate/snapshot"
)

// region is what a prover sees and does, in the test's own time.
type region struct {
	sync.Mutex
	changes uint64
	leads   bool
	takes   time.Duration
	result  error
	tries   int
	health  string
}

func locked[T any](r *region, f func() T) T {
	r.Lock()
	defer r.Unlock()
	return f()
}

func TestProver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := &region{}
		p := &Prover{Interval: Interval, Logger: slog.New(slog.DiscardHandler),
			Changes: func() uint64 { return locked(r, func() uint64 { return r.changes }) },
			Due:     func() bool { return locked(r, func() bool { return !r.leads }) },
			Try: func(context.Context) error {
				time.Sleep(locked(r, func() time.Duration { r.tries++; return r.takes }))
				return locked(r, func() error { return r.result })
			},
			Discard: func(context.Context) error { return nil },
			Report:  func(p health.Problem) { locked(r, func() bool { r.health = p.Text; return true }) },
		}
		go p.Run(t.Context())
		time.Sleep(time.Second) // between the ticks from here on
		step := func(what string, minutes int, each func(), tries int, says string) {
			t.Helper()
			for range minutes {
				locked(r, func() bool { each(); return true })
				time.Sleep(time.Minute)
			}
			r.Lock()
			defer r.Unlock()
			if r.tries != tries || !strings.Contains(r.health, says) || says == "" && r.health != "" {
				t.Errorf("%s: %d proofs and HEALTH %q, want %d and %q", what, r.tries, r.health, tries, says)
			}
			r.tries = 0
		}
		rest, change := func() {}, func() { r.changes++ }
		step("after the start", 60, rest, 1, "")
		step("during a migration", 5, func() { r.changes++; r.result = &snapshot.ObjectError{Object: "INDEX by_key"} }, 0, "")
		step("after it", 1, rest, 1, "INDEX by_key")
		step("while nothing changes", 60, rest, 0, "INDEX by_key")
		step("after a correction on the leader", 1, func() { r.changes++; r.result, r.leads = nil, true }, 0, "INDEX by_key")
		step("when the region follows again", 1, func() { r.leads = false }, 1, "")
		step("a schema that never rests", 22, change, 2, "")
		step("a server that is busy", 1, func() { r.changes++; r.result = errors.New("too many clients") }, 0, "")
		step("twice", 3, rest, 2, "")
		step("three times", 2, rest, 1, "too many clients")
		step("proofs that take long", 100, func() { r.changes++; r.result, r.takes = nil, 36*time.Second }, 2, "")
	})
}

// A region that leads after its server has crashed makes no further proof, which would drop the last one's database.
func TestInterruptedProofIsDiscarded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var tries, discards atomic.Int32
		down := errors.New("connection refused")
		p := &Prover{Interval: Interval, Logger: slog.New(slog.DiscardHandler), Report: func(health.Problem) {},
			Changes: func() uint64 { return 0 },
			Due:     func() bool { return tries.Load() == 0 },
			Try:     func(context.Context) error { tries.Add(1); return down },
			Discard: func(context.Context) error {
				if discards.Add(1) < 3 {
					return down
				}
				return nil
			},
		}
		go p.Run(t.Context())
		time.Sleep(time.Hour)
		if tries.Load() != 1 || discards.Load() != 3 {
			t.Errorf("%d proofs and %d attempts to discard, want 1 and 3", tries.Load(), discards.Load())
		}
	})
}
