package changefeed

import (
	"context"
	"errors"
	"slices"
	"time"

	"quorate/paxosgroup"
	"quorate/replication/feed"
	"quorate/sidecar/shard/shardlog"
)

const (
	// holderWithin is how long the feed waits for a silent region that may have entries which no other has. That outlasts
	// a reboot. After it the feed reports a gap, because the region may be gone for good.
	holderWithin = 5 * time.Minute
	// waitForgotten is a pause between two reads after which that wait begins again: NATS was away, or another region led.
	waitForgotten = time.Minute
)

// longestLog is a shard's log as far back as any region has it. A region that has joined lately lacks the entries
// that were not published before. One goroutine uses it.
type longestLog struct {
	shard    string
	own      shardlog.Group
	remote   *shardlog.Remote
	lastBase func(region string) paxosgroup.Slot // where a region's log began when it last answered

	wait holderWait
}

// holderWait is a series of reads of one slot that have failed because regions were silent.
type holderWait struct {
	slot        paxosgroup.Slot
	first, last time.Time
}

// base returns the slot after which the longest log begins, among the regions that answer.
func (l *longestLog) base(ctx context.Context) paxosgroup.Slot {
	lowest, _ := l.remote.LowestBase(ctx, l.shard, l.own) // the error only names the silent regions
	return lowest
}

// failure turns an error of reading a slot, or the earlier parts of its transaction, into a *feed.CutError if they are lost. It
// returns any other error as it is, and the publisher tries again.
func (l *longestLog) failure(ctx context.Context, slot paxosgroup.Slot, err error, now time.Time) error {
	if cut, ok := errors.AsType[*shardlog.TruncatedError](err); ok {
		return &feed.CutError{Base: uint64(max(cut.Base, slot))}
	}
	silent, ok := errors.AsType[*shardlog.UnreachableError](err)
	if !ok {
		return err
	}
	if l.wait.slot != slot || now.Sub(l.wait.last) > waitForgotten {
		l.wait = holderWait{slot: slot, first: now}
	}
	l.wait.last = now
	mayHold := func(region string) bool { return l.lastBase(region) < slot }
	if slices.ContainsFunc(silent.Regions, mayHold) && now.Sub(l.wait.first) < holderWithin {
		return err
	}
	base := l.base(ctx)
	if ctx.Err() != nil { // no region was asked
		return ctx.Err()
	}
	return &feed.CutError{Base: uint64(max(base, slot))}
}
