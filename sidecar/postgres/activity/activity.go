// Package activity tells a region's periodic queries whether their answers can have changed.
//
// The sidecar reads its server's WAL anyway, whenever the server has sent a new position. What these reads
// find is the event that the queries wait for. Always true:
//
//   - After a change, every query runs at its own pace for busyFor, which covers the time until a commit
//     is visible and a follow-up.
//   - Queries are skipped only on evidence. The sidecar commits once a second, to publish its status. If no
//     read of the WAL has found that for evidenceFor, whatever the reason, all queries run.
//   - Every query is skipped only for a bounded time, so a change that leaves no WAL is only found later.
package activity

import (
	"context"
	"sync"
	"time"

	"quorate/tick"
)

const (
	busyFor     = 3 * time.Second
	evidenceFor = 1500 * time.Millisecond
	skippedMax  = 5 * time.Second
)

// ScanSkippedMax is for how long a scan of whole catalogs may be skipped while none of them changes.
const ScanSkippedMax = 30 * time.Second

// RestMax is for how long work may be skipped that would have to open a session, while its database does not change.
const RestMax = time.Hour

// Gauge knows when a server last changed. The zero value skips nothing. It is safe for concurrent use.
type Gauge struct {
	mu        sync.Mutex
	changed   time.Time
	unchanged time.Time
	calm      context.Context // ends at the next change; nil: nobody waits for that
	endCalm   context.CancelFunc
}

// Changed says that something has changed, or that this cannot be ruled out.
func (g *Gauge) Changed() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.changed = time.Now()
	if g.calm != nil {
		g.endCalm()
		g.calm = nil
	}
}

// Unchanged says that the server has sent a new position, and that the WAL up to it changes nothing.
func (g *Gauge) Unchanged() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.unchanged = time.Now()
}

// idleSince reports whether the server was idle at a time, and is known to be so still. The caller holds mu.
func (g *Gauge) idleSince(at time.Time) bool {
	return at.Sub(g.changed) >= busyFor && time.Since(g.unchanged) < evidenceFor
}

// Pause returns a context that ends when a loop with a short period is to run again. That is after the period, unless
// the server is idle. Then it is at the next tick.Idle, or one period after a change if that is sooner.
func (g *Gauge) Pause(ctx context.Context, period time.Duration) (context.Context, context.CancelFunc) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.idleSince(time.Now()) {
		return context.WithTimeout(ctx, period)
	}
	if g.calm == nil {
		g.calm, g.endCalm = context.WithCancel(context.Background())
	}
	ctx, cancel := context.WithTimeout(ctx, tick.Until(tick.Idle))
	stop := context.AfterFunc(g.calm, func() { time.AfterFunc(period, cancel) })
	return ctx, func() {
		stop()
		cancel()
	}
}

// Due returns a function for one periodic query, which reports whether the query is to run this time. The
// function is for one goroutine.
func (g *Gauge) Due() func() bool { return g.DueWithin(skippedMax) }

// DueWithin is Due for a costly query whose answer cannot change without WAL. It may be skipped for longer.
func (g *Gauge) DueWithin(most time.Duration) func() bool {
	var ran time.Time
	return func() bool {
		g.mu.Lock()
		defer g.mu.Unlock()
		now := time.Now()
		if g.idleSince(ran) && now.Sub(ran) < most {
			return false
		}
		ran = now
		return true
	}
}
