package cluster

import (
	"context"
	"testing"
	"time"

	"quorate/deploy/sandbox"
)

// TestImageOfResumingLeader seeds a region from one that has just restarted, and takes up its two logs one after the other.
// The image must claim no commit that its snapshot lacks.
func TestImageOfResumingLeader(t *testing.T) {
	c, _ := startWithShard(t)
	c.Command("shard", "fold", "eu")
	appenderIn(c, "r1", "eu")
	c.Command("shard", "unfold", "eu")
	c.AwaitEqual()

	// Without its server, r1 votes, but neither leads nor gives an image.
	c.HandOverShard("eu", "r2")
	c.HandOver("r2")
	c.KillNow("r1", sandbox.Postgres)
	writers := startIn(c, 2, "eu")
	writers.AwaitProgress(t, 20, time.Minute)
	c.Do("wipe r3", func(ctx context.Context) error { return c.Wipe(ctx, "r3") })
	c.KillNow("r2", sandbox.Sidecar)
	c.StartAgain("r2")
	c.StartAgain("r3")
	follows(c, "r3")

	c.StartAgain("r1")
	writers.AwaitProgress(t, 20, time.Minute)
	writers.Stop()
	c.AwaitEqual()
	writers.Check(t)
}
