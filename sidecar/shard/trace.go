package shard

import (
	"context"
	"time"

	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/replication/replay"
	"quorate/sidecar/shard/shardlog"
	"quorate/sidecar/status/diagnosis"
	"quorate/tracing"
	"quorate/tracing/wait"
)

// commitSpans is a confirmed commit whose spans are still to be made.
type commitSpans struct {
	shard  *Shard
	commit tracing.Commit
	wait   tracing.Wait
}

// Bounds of the queues of commits without spans. When one is full, further commits get no spans. Those that find
// the queue of slow quorums full get theirs without the name of the slow region.
const (
	spansMax       = 4096
	failoversMax   = 1024
	slowQuorumsMax = 8
)

// quorumToldWithin bounds how long the spans of a commit wait for the times of the other regions.
const quorumToldWithin = 2 * time.Second

func (cm *Commits) traced(inc paxosgroup.Incarnation, slot paxosgroup.Slot, term paxosgroup.Ballot, h entry.Header) tracing.Commit {
	return tracing.Commit{
		Incarnation: uint64(inc), EndLSN: h.EndLSN, Client: h.Trace,
		Xid: h.Xid, Database: h.Database, Rows: h.Changes, Bytes: h.BodyBytes,
		Shard: cm.shard.name, Group: uint32(cm.shard.groupID), Slot: uint64(slot), BallotCounter: term.Counter, BallotReplica: uint32(term.Replica),
	}
}

// queueSpans has the spans of a confirmed commit made. It never blocks.
func (cm *Commits) queueSpans(commit tracing.Commit, w tracing.Wait) {
	spans := commitSpans{cm.shard, commit, w}
	if took := w.Parts.Took(wait.Quorum); took >= tracing.Slow || took >= tracing.Slow/2 && w.Parts.Main().Cause == wait.Quorum {
		select {
		case cm.shard.set.slowQuorums <- spans:
			return
		default:
		}
	}
	select {
	case cm.shard.set.spans <- spans:
	default:
	}
}

// explainQuorums makes the spans of commits that have waited long for their quorum, until ctx ends. It asks the other
// regions for their times, because the leader cannot tell a slow network from a slow disk.
func (set *Set) explainQuorums(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case c := <-set.slowQuorums:
			asking, cancel := context.WithTimeout(ctx, quorumToldWithin)
			passages := c.shard.commits.Passages(asking, c.shard.commits.passage(paxosgroup.Slot(c.commit.Slot)), c.commit.Slot)
			cancel()
			if last, found := diagnosis.LastOfQuorum(set.cfg.Region, passages, c.shard.group.Status().Membership); found {
				c.wait.Parts = c.wait.Parts.Blame(last)
			}
			set.tracer.Waited(c.commit, c.wait)
		}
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
	s.commits.recent.Accepted(e, stepped, flushed)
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
			c := a.shard.commits.traced(a.entry.Entry.Incarnation, a.entry.Slot, a.entry.Entry.Term, p.Header)
			c.Own = a.entry.Entry.Region == a.shard.cfg.Region
			set.tracer.Accepted(c, a.stepped, tracing.Interval{Start: a.appended, End: a.flushed})
		case c := <-set.spans:
			set.tracer.Waited(c.commit, c.wait)
		}
	}
}

// traceApply notes when a batch was committed by replay, and makes its spans.
func (cm *Commits) traceApply(work []replay.Transaction, incarnations []paxosgroup.Incarnation, begun, done time.Time) {
	for i, tx := range work {
		if tx.Payload.Type == entry.TypeMarks || tx.Payload.Type == entry.TypePlacement {
			continue
		}
		cm.recent.Applied(paxosgroup.Slot(tx.Slot), incarnations[i], tx.Payload.Header, done)
		cm.shard.set.tracer.Applied(cm.traced(incarnations[i], paxosgroup.Slot(tx.Slot), paxosgroup.Ballot{}, tx.Payload.Header), tracing.Interval{Start: begun, End: done})
	}
}

// TraceContext returns the trace context of an entry that is a commit, for consumers of the log.
func (cm *Commits) TraceContext(e *shardlog.Entry) entry.Trace {
	return cm.shard.set.tracer.Context(cm.traced(e.Entry.Incarnation, e.Slot, e.Entry.Term, e.Payload.Header))
}
