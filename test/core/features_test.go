package core

import (
	"testing"

	"quorate/deploy/sandbox"
	"quorate/test/cluster"
	"quorate/test/features"
)

// TestFeaturesAndSubscriber runs every feature of SQL through a follower's gateway, while a PostgreSQL
// server outside the cluster subscribes at the leader's gateway. Then another region leads, and the first
// one is killed. The subscriber must get each row once.
func TestFeaturesAndSubscriber(t *testing.T) {
	c := start(t, steadyLease, cluster.Options{})
	load, old := c.loads[0], c.Leader()
	next := c.Others(old)[0]
	c.AllowSlots("copier", "--tables", "by-name")
	subscriber := c.StartSubscriber()
	subscriber.SubscribeTo(load, "appends", c.ConsumerDSN("copier"))
	subscriber.AwaitCopies()

	features.Run(t, func() string { return c.gateway(next) })
	subscriber.AwaitStream(load)

	c.transfer(next)
	subscriber.AwaitStream(load)
	c.awaitFollowing(old)
	c.KillNow(old, sandbox.Both)
	subscriber.AwaitStream(load)
	c.StartAgain(old)

	c.finish()
	subscriber.AwaitEqual()
	c.compareRegions()
}
