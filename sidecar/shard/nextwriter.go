package shard

import (
	"context"
	"fmt"
	"time"

	"quorate/paxosgroup"
	"quorate/sidecar/status/admin"
)

// When a shard is folded or unfolded, the region that takes its writes next must first apply
// the log that the shard leaves. So the gate stays open until that region is near the end of
// this log, and once it is closed no reader there may hold up the rest.

const (
	// nextWriterWithin bounds the wait. It outlasts the default of replay.max_reader_delay.
	nextWriterWithin = 40 * time.Second
	// nearSoon is how long to hope for a lag of nearLag, before nearLagMax will do.
	nearSoon = 2 * time.Second
)

// AwaitNextWriter returns when the region that leads the log to has applied what is chosen in
// the log from by now, and keeps up with it. The lag alone does not tell: a schema change that
// was chosen a moment ago may take minutes.
func AwaitNextWriter(ctx context.Context, from, to *Shard) error {
	ctx, cancel := context.WithTimeout(ctx, nextWriterWithin)
	defer cancel()
	goal, _ := from.group.Chosen()
	from.hasten(goal)
	why := fmt.Sprintf("no region leads the group of shard %s", to.name)
	for begun := time.Now(); ; {
		if region := to.Leader(); region != "" {
			r := from.RegionStatus()
			r.Decoding = false // this region's commits wait for that in either log
			if region != from.cfg.Region {
				r = from.others.Ask(ctx, region, from.set.clusterID)
			}
			if keepsUp(r, goal, time.Since(begun)) {
				return nil
			}
			if ctx.Err() == nil {
				why = fmt.Sprintf("region %s, which would take its writes, has not caught up with the log of %s (slot %d of %d, health: %s)", region, from.name, r.Applied, goal, r.Health)
			}
		}
		select {
		case <-time.After(nearEvery):
		case <-ctx.Done():
			return fmt.Errorf("%s. Writes go on as before: see paxosctl status --shard %s, and run the command again", why, from.name)
		}
	}
}

// keepsUp reports whether a region is near enough to the end of a log, after so long a wait.
func keepsUp(r admin.RegionStatus, goal paxosgroup.Slot, waited time.Duration) bool {
	return r.Reachable && r.Applied >= goal && r.Unfit == "" && !r.Decoding && (r.Lag <= nearLag || waited >= nearSoon && r.Lag <= nearLagMax)
}

// Expedite has replay end the sessions that block it at once, in each log for which writers
// wait.
func (set *Set) Expedite(ctx context.Context) error {
	turns := set.mu.Watch(func() bool { return true })
	defer set.mu.Unwatch(turns)
	for {
		set.mu.Lock()
		dir := set.Directory()
		mainAwaited := dir.MainAwaited()
		for _, part := range set.sessions() {
			part.replays.SetPromoting(dir.WritersWait(part.shard, mainAwaited))
		}
		set.mu.Unlock()
		select {
		case <-turns.Woken():
		case <-ctx.Done():
			return nil
		}
	}
}
