// Package activity tells a region's periodic queries whether their answers can have changed.
//
// The sidecar reads its server's WAL anyway, whenever the server has sent a new position. What these reads
// find is the event that the queries wait for. Always true:
//
//   - After a change, every query runs at its own pace for busyFor, which covers the time until a commit
//     is visible and a follow-up.
//   - Queries are skipped only on evidence. The sidecar commits once a second, to publish its status. If no
//     read of the WAL has found that for evidenceFor, whatever the reason, all queries run.
//   - No query is skipped for longer than skippedMax, so a change that leaves no WAL is only found later.
package activity

import (
	"sync"
	"time"
)

const (
	busyFor     = 3 * time.Second
	evidenceFor = 1500 * time.Millisecond
	skippedMax  = 5 * time.Second
)

// Gauge knows when a server last changed. The zero value skips nothing. It is safe for concurrent use.
type Gauge struct {
	mu        sync.Mutex
	changed   time.Time
	unchanged time.Time
}

// Changed says that something has changed, or that this cannot be ruled out.
func (g *Gauge) Changed() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.changed = time.Now()
}

// Unchanged says that the server has sent a new position, and that the WAL up to it changes nothing.
func (g *Gauge) Unchanged() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.unchanged = time.Now()
}

// Due returns a function for one periodic query, which reports whether the query is to run this time. The
// function is for one goroutine.
func (g *Gauge) Due() func() bool {
	var ran time.Time
	return func() bool {
		g.mu.Lock()
		defer g.mu.Unlock()
		now := time.Now()
		if ran.Sub(g.changed) >= busyFor && now.Sub(g.unchanged) < evidenceFor && now.Sub(ran) < skippedMax {
			return false
		}
		ran = now
		return true
	}
}
