package shard

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"quorate/paxosgroup"
	"quorate/sidecar/cluster/succession"
)

const (
	drainedReason = "its region is drained"
	// drainAttempt bounds one attempt to hand over, most of which is the wait for open transactions.
	drainAttempt = 2 * time.Minute
	// After a failed attempt the next one waits for drainWaitMin, then twice as long each time up to drainWaitMax.
	drainWaitMin = time.Second
	drainWaitMax = 30 * time.Second
)

// handOverWhileDrained gives the shard to another region whenever this one leads it and is drained. It
// ends no transaction. If no other region takes the shard, this one goes on leading.
//
// A region that was drained before it led may have taken over from a stalled leader. It does not give the shard back to a
// region that still rests, because the two would take turns for as long as the stall returns.
func (tr *Transfers) handOverWhileDrained(ctx context.Context) error {
	cause := succession.Drain
	for wait := drainWaitMin; ; {
		_, log, moved := tr.shard.set.route(tr.shard.name)
		recorded := tr.shard.cfg.Changed()
		var elected <-chan struct{}
		var again <-chan time.Time
		// The group of a folded shard orders no commits, so its leader may go at any time.
		if tr.shard.cfg.Record().Drained(tr.shard.cfg.Region) && log == tr.shard {
			elected = tr.shard.group.StatusChanged()
		}
		leads := tr.shard.group.Status().Role == paxosgroup.Leader
		if elected == nil {
			cause = succession.Drain
		} else if !leads {
			cause = succession.StandIn
		}
		if elected == nil || !leads {
			wait = drainWaitMin
			tr.drainFailure.Store(nil)
		} else if err := tr.handOverGently(ctx, cause); err != nil && ctx.Err() == nil {
			tr.shard.log.Warn("drained region cannot hand over, retrying", "retry_in", wait, "err", err)
			tr.drainFailure.Store(&err)
			elected, again, wait = nil, time.After(wait), min(2*wait, drainWaitMax)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-recorded:
		case <-moved:
		case <-elected:
		case <-again:
		}
	}
}

// handOverGently makes a planned transfer to the first successor that takes it.
func (tr *Transfers) handOverGently(ctx context.Context, cause succession.Cause) error {
	ctx, cancel := context.WithTimeout(ctx, drainAttempt)
	defer cancel()
	d := tr.decide(cause, tr.shard.group.Status().Membership)
	var errs []error
	for _, region := range d.Successors {
		if tr.shard.group.Status().Role != paxosgroup.Leader || !tr.shard.cfg.Record().Drained(tr.shard.cfg.Region) {
			return nil
		}
		_, err := tr.Transfer(ctx, region.Name, drainedReason, false)
		if errs = append(errs, err); err == nil || ctx.Err() != nil {
			return err
		}
	}
	if len(d.PassedOver) > 0 {
		errs = append(errs, errors.New(d.Objections()))
	}
	return cmp.Or(errors.Join(errs...), errors.New("no other voter has a database"))
}

// StillLed lists, in words, the shards whose writes would pause if this region were switched off now.
func (set *Set) StillLed() (led []string) {
	for _, s := range set.All() {
		now := s.Snapshot()
		if !now.Writable && (!now.Apart || s.group.Status().Role != paxosgroup.Leader) {
			continue
		}
		text := "it leads shard " + s.name
		if err := s.transfers.drainFailure.Load(); err != nil {
			text += fmt.Sprintf(" (%v)", *err)
		}
		led = append(led, text)
	}
	return led
}
