package cluster

import (
	"context"
	"fmt"
	"testing"
	"time"

	"quorate/deploy/sandbox"
	"quorate/test/skip"
)

// One follower is a gigabyte behind, and the other dies.
func TestCommitsPassTheBacklogOfTheOnlyFollower(t *testing.T) {
	skip.Unless(t, skip.Release)
	const (
		gapMegabytes = 1100
		linkRate     = 2 << 20 // the gap would take nine minutes
	)
	c := Start(t, Options{Regions: 3, Settings: map[string]string{"peer_compression": "off"}})
	leader := c.Leader()
	sound, late := c.Others(leader)[0], c.Others(leader)[1]
	c.Exec(leader, "CREATE TABLE pages (id serial PRIMARY KEY, body text COMPRESSION lz4)", "CREATE TABLE small (id serial PRIMARY KEY)")
	c.AwaitEqual()
	c.KillNow(late, sandbox.Both)
	for range gapMegabytes / 10 {
		c.Exec(leader, "INSERT INTO pages (body) SELECT repeat(md5(n::text), 3125) FROM generate_series(1, 100) n")
	}
	c.Exec(leader, "DELETE FROM pages WHERE id % 100 <> 0") // so that the comparison is quick
	gapEnds := c.Region(leader).Chosen

	setRate := func(rate int64) {
		c.Do("set the rate", func(ctx context.Context) error { return c.SetRate(ctx, late, rate) })
	}
	advances := func() {
		t.Helper()
		before := c.Region(late).Chosen
		c.Eventually(time.Minute, "old entries in "+late, func(context.Context) error {
			if r := c.Region(late); r.Chosen < before+10 {
				return fmt.Errorf("it is at slot %d: %s", r.Chosen, r.Health)
			}
			return nil
		})
	}
	setRate(linkRate)
	c.StartAgain(late)
	c.awaitCountIn(late, 0, "small")
	advances()
	advances()

	c.KillNow(sound, sandbox.Both)
	for range 5 {
		began := time.Now()
		c.Exec(leader, "INSERT INTO small DEFAULT VALUES")
		t.Logf("a commit took %v", time.Since(began).Round(time.Millisecond))
	}
	if at := c.Region(late).Chosen; at >= gapEnds {
		t.Fatalf("the commits have waited for the gap: %s is at slot %d of %d", late, at, gapEnds)
	}
	advances()

	setRate(0)
	c.StartAgain(sound)
	for at := c.Region(late).Applied; at < gapEnds; { // the time for a gigabyte depends on the machine
		c.Eventually(time.Minute, "replay in "+late, func(context.Context) error {
			r := c.Region(late)
			if r.Applied <= at {
				return fmt.Errorf("it stands at slot %d: %s", at, r.Health)
			}
			at = r.Applied
			return nil
		})
	}
	c.AwaitEqual()
}
