package shard

import (
	"context"
	"time"

	"quorate/sidecar/cluster/succession"
	"quorate/sidecar/status/admin"
	"quorate/tick"
)

// After a failed attempt to hand leadership back, the next one waits for
// handBackWaitMin, then twice as long each time up to handBackWaitMax.
const (
	handBackWaitMin = 15 * time.Second
	handBackWaitMax = 15 * time.Minute
	handBackLook    = time.Second
)

// leadsBetterThan reports whether this region keeps the leadership although the preferred one could take it. The
// stall for which that gave way may return with the load, and a server at risk may fail.
func (tr *Transfers) leadsBetterThan(preferred admin.RegionStatus) bool {
	set := tr.shard.set
	handicaps := set.handicapsByName(preferred.Name) | reportedHandicaps(preferred, preferred.Applied)
	return !succession.Decide(succession.HandBack, set.OwnHandicaps(), []succession.Region{{Name: preferred.Name, Handicaps: handicaps}}).GivesWay
}

// handBack hands leadership to the preferred region when the consensus group says that
// it is due. It is a planned transfer like one that an operator starts, because the
// fence must close and commits in flight must become effective first; a hand-over by
// the consensus group alone would leave unchosen commits behind.
func (tr *Transfers) handBack(ctx context.Context) error {
	wait := handBackWaitMin
	for {
		changed := tr.shard.group.StatusChanged()
		tr.shard.mu.Lock()
		rests := !tr.shard.Apart()
		tr.shard.mu.Unlock()
		if tr.shard.group.Status().HandBackDue == 0 || rests || tr.leadsBetterThan(tr.shard.others.Heard(tr.shard.Preferred())) {
			select {
			case <-ctx.Done():
				return ctx.Err()
			case <-changed:
			case <-tick.After(handBackLook): // a secondary shard may have got a log of its own
			}
			continue
		}
		pause, err := tr.transferFor(ctx, succession.HandBack, tr.shard.Preferred(), "the preferred region, "+tr.shard.Preferred()+", is fit to lead again", admin.TransferOptions{})
		if err == nil {
			tr.shard.log.Info("leadership handed back to the preferred region", "peer_region", tr.shard.Preferred(), "drain", pause.Drain, "took", pause.Total)
			wait = handBackWaitMin
			continue
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
		tr.shard.log.Warn("cannot hand leadership back to the preferred region, retrying", "peer_region", tr.shard.Preferred(), "retry_in", wait, "err", err)
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(wait):
		}
		wait = min(2*wait, handBackWaitMax)
	}
}
