package changefeed

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"
)

// probeAgainEvery is the interval at which a failed probe is repeated: a full disk fails it too.
const probeAgainEvery = time.Minute

// storeProbe holds the verdict of feed.ProbeStore. Only the conversion of a store waits for it.
type storeProbe struct {
	try    func(context.Context) error
	failed atomic.Pointer[error]

	mu     sync.Mutex // held while the probe runs
	passed bool
}

// check runs the probe, unless it has passed.
func (p *storeProbe) check(ctx context.Context) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.passed {
		return nil
	}
	err := p.try(ctx)
	if p.passed = err == nil; p.passed || ctx.Err() == nil {
		p.failed.Store(&err)
	}
	return err
}

// failure returns the error of the last probe, and does not wait for one that runs.
func (p *storeProbe) failure() error {
	if err := p.failed.Load(); err != nil {
		return *err
	}
	return nil
}

// run returns when the probe has passed, or ctx ends.
func (p *storeProbe) run(ctx context.Context, log *slog.Logger) {
	for first := true; ; first = false {
		err := p.check(ctx)
		if err == nil || ctx.Err() != nil {
			return
		}
		if first {
			log.Warn("the probe of the change feed's store fails", "err", err)
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(probeAgainEvery):
		}
	}
}
