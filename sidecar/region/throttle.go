package region

import (
	"context"
	"fmt"
	"time"

	"quorate/sidecar/shard"
	"quorate/sidecar/shard/pacing"
	"quorate/sidecar/status/health"
)

// A region can lead once its database has applied the log. If replay is slower than the
// writers, the time without a leader after a failure grows with every minute of load.
// So a leader whose followers fall behind delays the confirmation of commits: each
// client waits for its own commit, so that together they write no faster than the
// others replay.
const paceInterval = 100 * time.Millisecond

// throttle delays commits while replay cannot keep up with them.
func (c *connection) throttle(ctx context.Context) error {
	var meter shard.LagMeter
	for {
		pause, cancel := c.server.Gauge.Pause(ctx, paceInterval)
		<-pause.Done()
		cancel()
		if ctx.Err() != nil {
			return nil
		}
		lag := meter.Measure(c.shards, time.Now()) // all shards share the stream of confirmations
		wait := pacing.Delay(lag, c.cfg.Replay.MaxLag)
		c.mu.Lock()
		switch {
		case wait > 0 && c.region.paced == 0:
			c.log.Warn("replay is behind in a majority of the regions: delaying commits", "lag", lag, "lag_max", c.cfg.Replay.MaxLag)
		case wait == 0 && c.region.paced > 0:
			c.log.Info("replay caught up: commits are no longer delayed")
		}
		c.region.paced = wait
		if wait > 0 {
			text := fmt.Sprintf("commits take up to %v longer: replay in other regions is %v behind", wait.Round(time.Millisecond), lag.Round(time.Millisecond))
			c.region.health.Set(health.Throttled, health.Of(text, health.FollowStatus))
		} else {
			c.region.health.Clear(health.Throttled)
		}
		c.region.Confirm()
		c.mu.Notify()
		c.mu.Unlock()
	}
}
