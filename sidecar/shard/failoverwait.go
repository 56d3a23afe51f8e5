package shard

import (
	"context"
	"time"

	"quorate/sidecar/shard/shardlog"
	"quorate/sidecar/status/diagnosis"
	"quorate/tracing"
	"quorate/tracing/recent"
	"quorate/tracing/wait"
)

// NoteFailover measures the wait of a commit whose leader was lost, and queues its spans. Only the gateway that has
// answered the client can tell that: the lost leader never confirmed the commit, and the next one does not know
// whether a client still waited. It never blocks.
func (set *Set) NoteFailover(f wait.Failover) {
	select {
	case set.failovers <- f:
	default:
	}
}

// measureFailovers looks the commits of NoteFailover up in their logs, until ctx ends.
func (set *Set) measureFailovers(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case f := <-set.failovers:
			s, err := set.FindForOperator(f.Shard)
			if err == nil {
				err = s.measureFailover(ctx, f)
			}
			if err != nil {
				set.log.Debug("cannot measure a commit that outlasted its leader", "transaction", f.Xid, "err", err)
			}
		}
	}
}

func (s *Shard) measureFailover(ctx context.Context, f wait.Failover) error {
	ctx, cancel := context.WithTimeout(ctx, diagnosis.TraceWithin)
	defer cancel()
	slot, _, err := s.commits.findCommit(ctx, &shardlog.Finder{Xid: f.Xid})
	if err != nil || slot == 0 {
		return err
	}
	batch, err := s.group.Read(slot, 1)
	if err != nil {
		return err
	}
	e, p, err := shardlog.Title(batch[0])
	if err != nil {
		return err
	}
	parts := f.Parts(p.Header.CommitTime)
	committed := parts[0].From
	waited := f.Answered.Sub(committed)
	s.set.waits.seconds.Observe(waited.Seconds())
	commit := s.commits.traced(e.Incarnation, slot, e.Term, p.Header)
	traced := s.set.tracer.Sampled(commit) || s.set.tracer.AdmitSlow(commit, waited, time.Now())
	s.commits.recent.Answered(slot, committed, f.Answered, recent.ExplanationOf(parts, traced))
	if traced {
		s.set.tracer.Waited(commit, tracing.Wait{Parts: parts})
	}
	return nil
}
