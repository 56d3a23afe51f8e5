package changefeed

import (
	"context"
	"errors"

	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/replication/feed"
	"quorate/sidecar/shard"
	"quorate/sidecar/shard/shardlog"
)

// source reads a shard's log for its publisher. The feed has the first database alone.
type source struct{ shard *shard.Shard }

// Read implements feed.Source.
func (s source) Read(ctx context.Context, from uint64) (feed.Batch, error) {
	group := s.shard.Group()
	// Consumers may have seen commits that a recovery has lost, so the new stream begins with a gap.
	recovered := s.shard.RecoveredAt()
	// After an adoption the stream stays, and may be complete. But the adopted commits are in no log, so it gets a gap too: the next
	// slot has no transaction, because a term's opening comes first.
	if recovered > 0 && len(s.shard.ContinuedClusterIDs()) > 0 {
		recovered++
	}
	if base := max(group.Status().Base, recovered); paxosgroup.Slot(from) <= base {
		return feed.Batch{}, &feed.CutError{Base: uint64(base)}
	}
	reader := shardlog.NewDatabaseReader(group, paxosgroup.Slot(from), entry.FirstDatabase)
	entries, err := reader.Next(ctx, 1<<20)
	if cut, ok := errors.AsType[*shardlog.TruncatedError](err); ok {
		return feed.Batch{}, &feed.CutError{Base: uint64(cut.Base)}
	}
	if err != nil {
		return feed.Batch{}, err
	}
	b := feed.Batch{Next: uint64(reader.Position())}
	for _, e := range entries {
		if !e.IsData() {
			continue
		}
		item := feed.Item{Slot: uint64(e.Slot), Region: e.Entry.Region, Incarnation: uint64(e.Entry.Incarnation), Payload: e.Payload}
		switch e.Payload.Type {
		case entry.TypePlacement:
		case entry.TypeTransaction:
			item.Trace = s.shard.Commits().TraceContext(&e)
		case entry.TypeCommit:
			// Its pieces may lie before the beginning of the log. Then the gap reaches up to here.
			switch lacks, err := s.shard.LacksPieces(ctx, e.Slot); {
			case err != nil:
				return feed.Batch{}, err
			case lacks && len(b.Items) == 0:
				return feed.Batch{}, &feed.CutError{Base: uint64(e.Slot)}
			case lacks:
				b.Next = uint64(e.Slot)
				return b, nil
			}
			item.Trace = s.shard.Commits().TraceContext(&e)
			item.Fragments = func(yield func([]byte) error) error { return reader.Fragments(e, yield) }
		default:
			continue
		}
		b.Items = append(b.Items, item)
	}
	return b, nil
}
