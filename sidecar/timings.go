package sidecar

import (
	"context"
	"log/slog"
	"time"

	"quorate/paxosgroup"
	"quorate/paxosgroup/runner"
	"quorate/sidecar/cluster"
	"quorate/sidecar/host/config"
)

// saveRetry is the pause after a lease duration could not be saved.
const saveRetry = 5 * time.Second

// timingsOf returns the timings that the file or the cluster record asks for.
func timingsOf(cfg *config.Config) paxosgroup.Timings {
	c := cfg.Current().Consensus
	return paxosgroup.Timings{
		HeartbeatInterval: c.HeartbeatInterval, ElectionTimeoutMin: c.ElectionTimeoutMin, ElectionRoundTrips: c.ElectionRoundTrips,
		LeaseDuration: c.LeaseDuration, ClockDriftPPMMax: c.ClockDriftPPMMax,
	}
}

// followTimings gives the groups the timings of the cluster record, until ctx ends.
func (c *consensus) followTimings(ctx context.Context, log *slog.Logger) error {
	r := c.replica
	keeper := paxosgroup.NewTimekeeper(runner.BootTime(), r.timings, r.earlierLease)
	for {
		changed := c.cfg.Changed()
		wanted, now := timingsOf(c.cfg), runner.BootTime()
		var again <-chan time.Time
		switch step := keeper.Next(now, wanted); {
		case step.Save != 0:
			err := r.member.Mark(func(id *cluster.Identity) { id.LeaseDuration = step.Save })
			if err == nil {
				keeper.Saved(step.Save)
				continue
			}
			log.Warn("cannot save the lease duration; a longer lease is granted only after that", "lease_duration", step.Save, "err", err)
			again = time.After(saveRetry)
		case step.Apply:
			if err := c.runner.SetTimings(ctx, wanted); err != nil {
				if ctx.Err() != nil {
					return nil
				}
				return err // the runner has stopped: a record's timings are valid
			}
			keeper.Applied(runner.BootTime(), wanted)
			log.Info("consensus timings changed", "lease_duration", wanted.LeaseDuration, "heartbeat_interval", wanted.HeartbeatInterval, "election_timeout_min", wanted.ElectionTimeoutMin)
			continue
		case step.Until != 0:
			again = time.After(step.Until.Sub(now))
		}
		select {
		case <-changed:
		case <-again:
		case <-ctx.Done():
			return nil
		}
	}
}
