package shard

import (
	"context"
	"time"

	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/replication/replay"
	"quorate/sidecar/shardlog"
	"quorate/tracing"
)

// Stamps are the times at which a commit passed its stages. The commit path records
// them, and spans are made from them afterwards.
type Stamps struct {
	begun    time.Time // capture received its BEGIN
	captured time.Time // its payload was complete
	proposed time.Time // the proposal was accepted by the group
	sampled  bool      // its spans are to be made
}

// commitSpans is a confirmed commit whose spans are still to be made.
type commitSpans struct {
	commit   tracing.Commit
	at       Stamps
	chosen   time.Time // learned to be effective
	released time.Time
}

// spansMax bounds the queue of confirmed commits without spans; when it is full, more
// are dropped.
const spansMax = 4096

func (s *Shard) traced(inc paxosgroup.Incarnation, slot paxosgroup.Slot, term paxosgroup.Ballot, h entry.Header) tracing.Commit {
	return tracing.Commit{
		Incarnation: uint64(inc), EndLSN: h.EndLSN, Client: h.Trace, Group: uint32(s.groupID), Slot: uint64(slot),
		BallotCounter: term.Counter, BallotReplica: uint32(term.Replica),
	}
}

// Released notes the times of a confirmed commit, and queues its spans. The caller holds
// mu.
func (s *Shard) Released(p *Position, now time.Time) {
	var at Stamps
	if p.Note != nil {
		at = *p.Note
	}
	if at.proposed.IsZero() {
		at.proposed = at.captured // It was learned before its proposer was told.
	}
	slot, _ := s.account.Own.SlotAt(p.LSN)
	chosen := s.recent.Confirmed(slot, p.LSN, at.begun, at.captured, at.proposed, now)
	if !at.sampled {
		return
	}
	select {
	case s.set.spans <- commitSpans{commit: s.traced(s.database.Incarnation(), slot, s.view.term.ballot, p.Header), at: at, chosen: chosen, released: now}:
	default:
	}
}

// acceptedEntry is an entry that this region accepted, with the time.
type acceptedEntry struct {
	shard                      *Shard
	entry                      paxosgroup.SlotEntry
	stepped, appended, flushed time.Time
}

// NoteAccepted notes the times of an entry that this region accepted and flushed, and
// queues its spans. The runner calls it on the log's goroutine.
func (set *Set) NoteAccepted(group paxosgroup.GroupID, e paxosgroup.SlotEntry, stepped, appended, flushed time.Time) {
	i := 0
	running := *set.forEngine.Load()
	for i < len(running) && running[i].groupID != group {
		i++
	}
	if e.Entry.Kind != paxosgroup.KindData || i == len(running) {
		return
	}
	s := running[i]
	s.recent.Accepted(e, stepped, flushed)
	if s.set.tracer == nil {
		return
	}
	select {
	case s.set.accepted <- acceptedEntry{s, e, stepped, appended, flushed}:
	default:
	}
}

// makeSpans makes the spans of queued commits until ctx ends.
func (set *Set) makeSpans(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case a := <-set.accepted:
			p, err := entry.Decode(a.entry.Entry.Payload)
			if err != nil || p.Type != entry.TypeTransaction && p.Type != entry.TypeCommit {
				continue
			}
			c := a.shard.traced(a.entry.Entry.Incarnation, a.entry.Slot, a.entry.Entry.Term, p.Header)
			set.tracer.Span(c, tracing.Accept, tracing.Interval{Start: a.stepped, End: a.flushed}, nil)
			set.tracer.Span(c, tracing.Flush, tracing.Interval{Start: a.appended, End: a.flushed}, nil)
		case c := <-set.spans:
			span := func(stage tracing.Stage, from, to time.Time) {
				if !from.IsZero() && !to.IsZero() {
					set.tracer.Span(c.commit, stage, tracing.Interval{Start: from, End: to}, nil)
				}
			}
			span(tracing.Capture, c.at.begun, c.at.captured)
			span(tracing.Propose, c.at.captured, c.at.proposed)
			span(tracing.Chosen, c.at.proposed, c.chosen)
			span(tracing.Release, c.chosen, c.released)
			span(tracing.Committed, c.at.begun, c.released)
		}
	}
}

// traceApply notes when a batch was committed by replay, and makes its spans.
func (s *Shard) traceApply(work []replay.Transaction, incarnations []paxosgroup.Incarnation, begun, done time.Time) {
	for i, tx := range work {
		if tx.Payload.Type == entry.TypeMarks || tx.Payload.Type == entry.TypePlacement {
			continue
		}
		s.recent.Applied(paxosgroup.Slot(tx.Slot), incarnations[i], tx.Payload.Header, done)
		s.set.tracer.Span(s.traced(incarnations[i], paxosgroup.Slot(tx.Slot), paxosgroup.Ballot{}, tx.Payload.Header),
			tracing.Apply, tracing.Interval{Start: begun, End: done}, nil)
	}
}

// TraceContext returns the trace context of an entry that is a commit, for consumers of the log.
func (s *Shard) TraceContext(e *shardlog.Entry) entry.Trace {
	return s.set.tracer.Context(s.traced(e.Entry.Incarnation, e.Slot, e.Entry.Term, e.Payload.Header))
}
