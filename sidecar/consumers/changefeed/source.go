package changefeed

import (
	"context"
	"time"

	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/replication/feed"
	"quorate/sidecar/shard"
	"quorate/sidecar/shard/shardlog"
)

// source reads a shard's log for its publisher. The feed has the first database alone.
type source struct {
	shard *shard.Shard
	log   *longestLog
	group shardlog.Group // reads log
}

// newSource returns a source that asks other regions for what this one lacks, until ctx ends. That is not the context of a
// Read, because the publisher reads the fragments of a batch afterwards.
func newSource(ctx context.Context, s *shard.Shard, remote *shardlog.Remote) source {
	remote = remote.SinceRecovery()
	lastBase := func(region string) paxosgroup.Slot { return s.Peers().Heard(region).Base }
	return source{
		shard: s, group: remote.Behind(ctx, s.Name(), s.Group()),
		log: &longestLog{shard: s.Name(), own: s.Group(), remote: remote, lastBase: lastBase},
	}
}

// Read implements feed.Source.
func (s source) Read(ctx context.Context, from uint64) (feed.Batch, error) {
	if recovered := s.log.remote.RecoveryGap(s.shard.Name()); paxosgroup.Slot(from) <= recovered {
		return feed.Batch{}, &feed.CutError{Base: uint64(s.resumesAfter(ctx, recovered))}
	}
	reader := shardlog.NewDatabaseReader(s.group, paxosgroup.Slot(from), entry.FirstDatabase)
	entries, err := reader.Next(ctx, 1<<20)
	if err != nil {
		return feed.Batch{}, s.log.failure(ctx, paxosgroup.Slot(from), err, time.Now())
	}
	b := feed.Batch{Next: uint64(reader.Position())}
	for _, e := range entries {
		if !e.IsData() {
			continue
		}
		item := feed.Item{Slot: uint64(e.Slot), Region: e.Entry.Region, Incarnation: uint64(e.Entry.Incarnation), Payload: e.Payload}
		switch e.Payload.Type {
		case entry.TypePlacement:
			if e.Payload.Placement.Step.AboutKeys() {
				continue
			}
		case entry.TypeTransaction:
			item.Trace = s.shard.Commits().TraceContext(&e)
		case entry.TypeCommit:
			item.Trace = s.shard.Commits().TraceContext(&e)
			item.Fragments = func(yield func([]byte) error) error {
				// Its pieces may lie before the beginning of every log. Then the gap reaches up to here.
				return s.log.failure(context.WithoutCancel(ctx), e.Slot, reader.Fragments(e, yield), time.Now())
			}
		default:
			continue
		}
		b.Items = append(b.Items, item)
	}
	return b, nil
}

// resumesAfter returns where the gap of a recovery ends. It includes what was truncated since, so that consumers get one gap.
func (s source) resumesAfter(ctx context.Context, recovered paxosgroup.Slot) paxosgroup.Slot {
	if s.group.Status().Base <= recovered {
		return recovered
	}
	return max(recovered, s.log.base(context.WithoutCancel(ctx)))
}
