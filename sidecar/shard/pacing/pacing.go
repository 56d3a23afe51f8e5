// Package pacing decides how replay divides the log into batches, when it yields CPU time, and how far it is behind. It
// is pure: the caller passes the time and the load. docs/internals/benchmarks.md says how to measure what each rule gains.
package pacing

import (
	"fmt"
	"time"
)

// Rules are the ways in which replay saves CPU time.
type Rules struct {
	// Rest pauses between batches while the CPUs are busy, because transactions applied together
	// cost a fraction of what each costs alone. The price is that they are visible later.
	Rest bool
	// DeferCapture leaves the server's own stream unread during a backlog. The server decodes
	// what replay writes, and would compete with it.
	DeferCapture bool
}

// Variable is the environment variable that ParseRules reads the value of.
const Variable = "QUORATE_REPLAY_PACING"

// ParseRules returns all rules for an empty text, none for "off", and one for its name.
func ParseRules(text string) (Rules, error) {
	switch text {
	case "":
		return Rules{Rest: true, DeferCapture: true}, nil
	case "off":
		return Rules{}, nil
	case "rest":
		return Rules{Rest: true}, nil
	case "defer-capture":
		return Rules{DeferCapture: true}, nil
	}
	return Rules{}, fmt.Errorf("%s is %q: unset it, or use off, rest or defer-capture", Variable, text)
}

const (
	// With busy CPUs, batches begin restFactor times their duration apart, within these bounds.
	restFactor = 10
	restMin    = 30 * time.Millisecond
	restMax    = 60 * time.Millisecond

	// Capture is deferred a batch at a time, and for deferMax at most: the
	// server keeps the WAL until then.
	deferBatch = time.Second
	deferMax   = 10 * time.Second

	// A batch is visible when all of it is applied, and the leader slows writes only for a region
	// whose replay moves. So a batch has as many entries as take about batchTime, by the last one.
	batchTime    = time.Second
	entriesFirst = 1_024
	entriesMin   = 16
	entriesMax   = 16_384

	// backlogBytes is more than arrives from one batch to the next while replay keeps up. A
	// backlog lasts until a batch has an eighth of that.
	backlogBytes = 256 << 10
)

// Pacer paces the replay of one log. busy is the load of the CPUs, from 0 (some are always idle) to 1.
type Pacer struct {
	rules   Rules
	entries int
	begun   time.Time     // when the last batch began
	period  time.Duration // from then to the next one
	behind  time.Time     // since when there has been a backlog; zero: there is none
}

// New returns a Pacer.
func New(rules Rules) *Pacer { return &Pacer{rules: rules, entries: entriesFirst} }

// Rest returns how long to wait before the next batch.
func (p *Pacer) Rest(now time.Time) time.Duration { return max(p.period-now.Sub(p.begun), 0) }

// Entries returns how many entries the next batch may have.
func (p *Pacer) Entries() int { return p.entries }

// Backlog reports whether replay is working off a backlog.
func (p *Pacer) Backlog() bool { return !p.behind.IsZero() }

// Begin records that a batch of so many bytes began. It returns until when capture is to be
// deferred; zero if it is not.
func (p *Pacer) Begin(now time.Time, bytes int) (deferUntil time.Time) {
	p.begun = now
	switch {
	case bytes < backlogBytes/8:
		p.behind = time.Time{}
	case bytes >= backlogBytes && !p.Backlog():
		p.behind = now
	}
	if !p.rules.DeferCapture || !p.Backlog() {
		return time.Time{}
	}
	return now.Add(min(deferBatch, deferMax-now.Sub(p.behind)))
}

// End records that the batch, of so many entries, is applied. more says that further entries were
// waiting when it began.
func (p *Pacer) End(now time.Time, entries int, more bool, busy float64) {
	took := now.Sub(p.begun)
	p.entries = int(min(max(float64(entries)*float64(batchTime)/float64(max(took, 1)), entriesMin), entriesMax))
	p.period = 0
	if p.rules.Rest && !more {
		p.period = time.Duration(busy * float64(min(max(restFactor*took, restMin), restMax)))
	}
}
