package cluster

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"quorate/test/skip"
)

// TestSlotsFollowTheMembers replaces the databases of all voters while a subscriber is away, and then has it served by
// a region that did not exist when it subscribed.
func TestSlotsFollowTheMembers(t *testing.T) {
	skip.Unless(t, skip.Heavy)
	t.Parallel()
	c := Start(t, Options{Regions: 4, Learners: []string{"r4"}})
	c.Command("cluster", "adopt")
	added := c.newMachine("r5")
	first := c.Leader()
	const table = "CREATE TABLE t (v text)"
	c.Exec(first, table, "CREATE PUBLICATION shop FOR TABLE t")
	c.AllowSlots("copier", "--tables", "by-name")
	c.AllowSlots("counter", "--tables", "by-number")
	createSlot(t, c.replicate("counter"), "numbered", "", "nothing")
	s := c.StartSubscriber()
	s.Exec(table)
	s.Subscribe("shop", c.ConsumerDSN("copier", "r1", "r2", "r3"))
	s.AwaitCopies()
	s.pause("shop")
	c.Exec(first, "INSERT INTO t VALUES ('only in the log of the learner')")

	voters := c.without(first, "r4")
	for _, region := range append(voters, first) {
		if region == first {
			c.HandOver(voters[0])
		}
		c.Do("wipe", func(ctx context.Context) error { return c.Wipe(ctx, region) })
		c.StartAgain(region)
		c.Do("all regions", c.AwaitReady)
		c.Eventually(time.Minute, "the vote of "+region, func(context.Context) error {
			if out := c.ctl("member", "list"); strings.Count(out, "learner") > 1 {
				return errors.New(out)
			}
			return nil
		})
	}
	c.refuses("needs a part of the log that only r4 still has", "member", "remove", "r4", "--dry-run")
	c.awaitListed("numbered: waiting", "shop: ok")
	c.HandOver(first)
	c.awaitListed("numbered: lost", "shop: ok")
	c.ctl("slot", "drop", "numbered")

	c.add(added)
	r1 := c.desc.Regions[0].Admin // the sandbox does not know r5
	c.HandOver("r5", "--addr", r1)
	s.Exec("ALTER SUBSCRIPTION shop ENABLE")
	s.awaitCount("the row that it has missed", "SELECT count(*) FROM t", 1)
	c.AwaitAccepted("member", "remove", "r4", "--addr", r1) // once its position is recorded
	c.Command("member", "remove", "r4", "--addr", r1)
	c.Exec("r5", "INSERT INTO t VALUES ('from the new region')")
	c.Eventually(time.Minute, "a subscriber that equals the cluster", func(ctx context.Context) error { return s.Differs(ctx, "r5") })
}
