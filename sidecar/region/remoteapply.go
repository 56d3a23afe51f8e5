package region

import (
	"context"
	"time"

	"quorate/paxosgroup"
	"quorate/replication/entry"
)

const (
	// appliedEvery is the interval between checks of what the other regions have
	// applied. They report it in every answer to the leader, and a group's Status may
	// be as old as this.
	appliedEvery = 5 * time.Millisecond
	// HEALTH names a region when commits have waited for it for longer than
	// unappliedLong.
	unappliedLong = time.Second
)

// unapplied is the slowest of remote_apply_regions, while not all of them have applied
// what PostgreSQL was told is flushed; otherwise it is zero.
type unapplied struct {
	region string
	to     entry.LSN // it has applied all commits up to here,
	since  time.Time // and no more since this time
}

// remoteApply reports whether remote_apply_regions names any region.
func (c *connection) remoteApply() bool { return len(c.cfg.Current().RemoteApplyRegions) > 0 }

// confirmApplied tells PostgreSQL up to where all of remote_apply_regions have applied
// its commits, until ctx ends. A COMMIT of a session with synchronous_commit =
// remote_apply waits for that.
func (c *connection) confirmApplied(ctx context.Context) error {
	for {
		changed := c.cfg.Changed()
		var due <-chan time.Time
		if c.remoteApply() {
			due = time.After(appliedEvery)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-due:
		case <-changed: // without regions, the step below releases the commits that wait
		}
		shards := c.shards.All()
		statuses := make([]paxosgroup.Status, len(shards))
		for i, s := range shards {
			statuses[i] = s.Group().Status()
		}
		c.mu.Lock()
		if c.region.stream != nil {
			confirmed := c.region.stream.Confirmed()
			to, behind := c.shards.AppliedInAll(shards, statuses)
			c.region.stream.ConfirmApplied(min(to, confirmed))
			c.shards.Waits().Applied(min(to, confirmed), c.region.unapplied.region, time.Now())
			c.mu.Notify()
			switch {
			case to >= confirmed:
				c.region.unapplied = unapplied{}
			case c.region.unapplied.region != behind || c.region.unapplied.to != to:
				c.region.unapplied = unapplied{behind, to, time.Now()}
			}
		}
		c.mu.Unlock()
	}
}
