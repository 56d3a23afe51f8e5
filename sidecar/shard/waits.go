package shard

import (
	"cmp"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"quorate/paxosgroup"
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
}

func newWaits(reg prometheus.Registerer) waits {
	return waits{seconds: promauto.With(reg).NewHistogram(prometheus.HistogramOpts{
		Name:    "quorate_commit_wait_seconds",
		Help:    "Time for which a COMMIT waited: from its record in PostgreSQL's WAL to its confirmation, or to this gateway's answer after a failover.",
		Buckets: prometheus.ExponentialBuckets(1.0/2048, 2, 18),
	})}
}

// Waits returns what must be told of everything that keeps commits waiting. The caller holds mu while it uses that.
func (set *Set) Waits() *wait.Recorder { return &set.waits.recorder }

// Traces reports whether this region exports spans.
func (set *Set) Traces() bool { return set.tracer != nil }

// Released notes the times of a confirmed commit, measures its wait, and queues its spans. The caller holds mu.
func (s *Shard) Released(p *Position, now time.Time) {
	c := p.Note
	slot, effective := s.account.Own.SlotAt(p.LSN)
	if c == nil || !effective {
		return
	}
	if c.Proposed.IsZero() {
		c.Proposed = c.Captured // It was learned before its proposer was told.
	}
	c.Confirmed = now
	chosen, first := s.recent.Confirmed(slot, &c.Commit)
	if !first && c.term.IsZero() {
		return // The server has sent it again, and probably no client waits any more.
	}
	c.Chosen = cmp.Or(chosen, now)
	w, waited := &s.set.waits, c.Wait()
	w.seconds.Observe(waited.Seconds())
	if s.set.tracer == nil && waited < explainedFrom {
		return
	}
	commit := s.traced(s.database.Incarnation(), slot, c.term, p.Header)
	if c.term.IsZero() {
		c.Traced = s.set.tracer.Sampled(commit)
	}
	if c.Traced = c.Traced || s.set.tracer.AdmitSlow(commit, waited, now); !c.Traced && waited < explainedFrom {
		return
	}
	var deposed bool
	if waited >= tracing.Slow { // no election is faster
		st := s.group.Status()
		c.Reelected = st.Ballot != c.term
		deposed = st.Ballot.Replica != st.ID && p.Header.Tag != 0
	}
	w.parts = w.recorder.Explain(w.parts[:0], &c.Commit)
	s.recent.Explained(slot, recent.ExplanationOf(w.parts, c.Traced))
	if c.Traced {
		s.queueSpans(commit, tracing.Wait{Parts: slices.Clone(w.parts), Pieces: c.Pieces, Deposed: deposed})
	}
}
