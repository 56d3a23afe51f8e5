package shard

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"quorate/paxosgroup"
	"quorate/tick"
	"quorate/tracing"
	"quorate/tracing/recent"
	"quorate/tracing/wait"
)

// Stamps are the times at which a commit passed its stages. The commit path records
// them, and spans are made from them afterwards.
type Stamps struct {
	wait.Commit
	term paxosgroup.Ballot // in which it was proposed; zero if this stream has not proposed it
}

// explainedFrom is the wait from which a commit's main cause is found although the commit is not traced.
const explainedFrom = 10 * time.Millisecond

// waits measures and explains how long clients wait for their commits. mu guards it.
type waits struct {
	recorder wait.Recorder
	parts    wait.Parts // of the commit that was explained last, to save allocations
	seconds  prometheus.Histogram
	sessions wait.Sessions // as the server has last shown them; nil without tracing

	open   map[uint64]*confirmedWait // by transaction id
	opened chan struct{}             // holds a token when open has got its first wait
}

func newWaits(reg prometheus.Registerer) waits {
	return waits{open: map[uint64]*confirmedWait{}, opened: make(chan struct{}, 1), seconds: promauto.With(reg).NewHistogram(prometheus.HistogramOpts{
		Name:    "quorate_commit_wait_seconds",
		Help:    "Time for which a COMMIT waited, counted where it committed, or by its gateway after a failover.",
		Buckets: prometheus.ExponentialBuckets(1.0/2048, 2, 18),
	})}
}

// Waits returns the recorder of the causes for which commits wait. The caller holds mu while it uses the recorder.
func (set *Set) Waits() *wait.Recorder { return &set.waits.recorder }

// Traces reports whether this region exports spans.
func (set *Set) Traces() bool { return set.tracer != nil }

// Released notes the times of a confirmed commit, and measures its wait unless that may go on. The caller holds mu.
func (cm *Commits) Released(p *Position, now time.Time) {
	c := p.Note
	slot, effective := cm.shard.account.Own.SlotAt(p.LSN)
	if c == nil || !effective || cm.recent.Predates(p.Header) {
		return
	}
	if c.Proposed.IsZero() {
		c.Proposed = c.Captured // It was learned before its proposer was told.
	}
	c.Confirmed = now
	chosen, first := cm.recent.Confirmed(slot, &c.Commit)
	if !first && c.term.IsZero() {
		return // The server has sent it again, and probably no client waits any more.
	}
	c.Chosen = cmp.Or(chosen, now)
	w := confirmedWait{shard: cm.shard, stamps: c, slot: slot}
	if cm.shard.set.tracer != nil {
		cm.shard.set.waits.recorder.Running(now)
		w.commit, w.outside.Begun = cm.traced(cm.shard.database.Incarnation(), slot, c.term, p.Header), cm.shard.set.waits.sessions.Begun(&c.Commit)
		if c.term.IsZero() {
			c.Traced = cm.shard.set.tracer.Sampled(w.commit)
		}
		c.Traced = c.Traced || cm.shard.set.tracer.AdmitSlow(w.commit, c.Wait(), now)
	}
	if c.Traced || c.Wait() >= explainedFrom {
		w.explain()
	}
	if !w.mayGoOn() || !cm.shard.set.keepOpen(w) {
		w.measure()
	}
}

// explain divides the wait up to the confirmation, while the evidence is new. The caller holds mu.
func (w *confirmedWait) explain() {
	s, c := w.shard, w.stamps
	if c.Wait() >= tracing.Slow { // no election is faster
		c.Reelected = s.group.Status().Ballot != c.term
	}
	waits := &s.set.waits
	waits.parts = waits.recorder.Explain(waits.parts[:0], &c.Commit)
	s.commits.recent.Explained(w.slot, recent.ExplanationOf(waits.parts, c.Traced))
	if c.Traced { // Few of the others need their parts again, and are explained anew.
		w.parts = slices.Clone(waits.parts)
	}
}

// watchStalls notes when the sidecar does not run, until ctx ends. Its timer is worth its cost only for traces.
func (set *Set) watchStalls(ctx context.Context) error {
	for set.tracer != nil && tick.Wait(ctx, wait.LookEvery) == nil {
		set.mu.Lock()
		set.waits.recorder.Running(time.Now())
		set.mu.Unlock()
	}
	return nil
}
