package shard

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"quorate/paxosgroup"
	"quorate/sidecar/cluster/sidecarpb"
	"quorate/sidecar/cluster/succession"
	"quorate/sidecar/status/admin"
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
			tr.drained.Store(nil)
		} else if !leads {
			cause = succession.StandIn
		}
		tr.standsIn.Store(cause == succession.StandIn)
		if elected == nil || !leads {
			wait = drainWaitMin
			tr.drainFailure.Store(nil)
		} else if err := tr.attemptDrain(ctx); err != nil && ctx.Err() == nil {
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

// attemptDrain is one attempt that the region makes by itself. It only looks for a gap.
func (tr *Transfers) attemptDrain(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, drainAttempt)
	defer cancel()
	tr.shard.mu.Update(func() { tr.draining = true })
	defer tr.shard.mu.Update(func() { tr.draining = false })
	return tr.handOverGently(ctx, admin.TransferOptions{})
}

// handOverGently makes a planned transfer to the first successor that takes it.
func (tr *Transfers) handOverGently(ctx context.Context, how admin.TransferOptions) error {
	cause := succession.Drain
	if tr.standsIn.Load() {
		cause = succession.StandIn
	}
	d := tr.decide(cause, tr.shard.group.Status().Membership)
	var errs []error
	for _, region := range d.Successors {
		if tr.shard.group.Status().Role != paxosgroup.Leader || !tr.shard.cfg.Record().Drained(tr.shard.cfg.Region) {
			return nil
		}
		pause, err := tr.transferFor(ctx, cause, region.Name, drainedReason, how)
		if err == nil {
			tr.drained.Store(&sidecarpb.HandOverReply_Shard{Name: tr.shard.name, To: region.Name, PauseNs: int64(pause.Total)})
		}
		_, paused := errors.AsType[pausedError](err)
		if errs = append(errs, err); err == nil || paused || ctx.Err() != nil {
			return err
		}
	}
	if len(d.PassedOver) > 0 {
		errs = append(errs, errors.New(d.Objections()))
	}
	return cmp.Or(errors.Join(errs...), errors.New("no other voter has a database"))
}

// HandOverDrained is an operator's attempt to hand over all shards that this drained region leads. It may hold new
// transactions once, and fails only if that was in vain. StillLed tells of other obstacles.
func (set *Set) HandOverDrained(ctx context.Context, pauseMax time.Duration) (*sidecarpb.HandOverReply, error) {
	var g errgroup.Group
	for _, s := range set.All() {
		if !s.leadsWrites() {
			continue
		}
		g.Go(func() error {
			err := s.transfers.handOverGently(ctx, admin.TransferOptions{PauseMax: pauseMax})
			if err == nil || !s.leadsWrites() {
				return nil
			}
			s.transfers.drainFailure.Store(&err)
			if _, paused := errors.AsType[pausedError](err); !paused {
				return nil
			}
			return fmt.Errorf("%w, because shard %s stays here after a pause: %s", admin.ErrNotTransferred, s.name,
				strings.TrimPrefix(err.Error(), admin.ErrNotTransferred.Error()+", because "))
		})
	}
	if err := g.Wait(); err != nil {
		return nil, err
	}
	reply := &sidecarpb.HandOverReply{Done: len(set.StillLed()) == 0}
	for _, s := range set.All() {
		if reply.Done { // the region's own attempt may still wait for its successor to take writes
			_ = set.mu.Await(ctx, func() bool { return !s.transfers.draining })
		}
		if handed := s.transfers.drained.Swap(nil); handed != nil {
			reply.Shards = append(reply.Shards, handed)
		}
	}
	return reply, nil
}

// leadsWrites reports whether the shard's writes would pause if this region were switched off now.
func (s *Shard) leadsWrites() bool {
	now := s.Snapshot()
	return now.Writable || now.Apart && s.group.Status().Role == paxosgroup.Leader
}

// StillLed lists, in words, the shards whose writes would pause if this region were switched off now.
func (set *Set) StillLed() (led []string) {
	for _, s := range set.All() {
		if !s.leadsWrites() {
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
