// Package health holds what is wrong with a region, by severity: the text of HEALTH, and the
// findings of paxosctl doctor. Components report their own problems to a Board. A new problem
// needs a line in kinds.go and a row and a section in the runbook. Programs decide by the kind, never by the text.
package health

import (
	"sync"
	"time"
)

// Board holds a region's current problems. Its lock is a leaf: any other may be held. The zero
// value is ready for use.
type Board struct {
	mu      sync.Mutex
	posted  map[Kind]posting
	sources []Source
	watches []*watch
	overdue map[string]failures // by what was waited for
}

type posting struct {
	problems []Problem
	until    time.Time // zero: until it is cleared
}

// Source adds problems to the report about a shard, where they depend on the shard or on the time.
// It runs under the region's monitor, so it must neither take that lock nor block.
type Source func(shard string, now time.Time, r *Report)

// AddSource registers a source for good.
func (b *Board) AddSource(s Source) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.sources = append(b.sources, s)
}

// Set replaces the problems of a kind, and returns the former ones.
func (b *Board) Set(kind Kind, problems ...Problem) (before []Problem) {
	return b.post(kind, posting{problems: problems})
}

// SetUntil is Set for problems that end by themselves unless they are set again.
func (b *Board) SetUntil(kind Kind, until time.Time, problems ...Problem) {
	b.post(kind, posting{problems: problems, until: until})
}

// Clear removes the problems of a kind.
func (b *Board) Clear(kind Kind) { b.Set(kind) }

func (b *Board) post(kind Kind, p posting) (before []Problem) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.posted == nil {
		b.posted = make(map[Kind]posting)
	}
	before, b.posted[kind] = b.posted[kind].problems, p
	return before
}

// Current returns the problems of a kind that were set and have not expired.
func (b *Board) Current(kind Kind, now time.Time) []Problem {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.posted[kind].current(now)
}

func (p posting) current(now time.Time) []Problem {
	if !p.until.IsZero() && !now.Before(p.until) {
		return nil
	}
	return p.problems
}

// Report returns what was set and what the sources report about a shard.
func (b *Board) Report(shard string, now time.Time) *Report {
	r := &Report{}
	b.mu.Lock()
	for kind, posted := range b.posted {
		for _, p := range posted.current(now) {
			r.Add(kind, p)
		}
	}
	b.reportWaits(now, r)
	sources := b.sources
	b.mu.Unlock()
	for _, source := range sources {
		source(shard, now, r)
	}
	return r
}
