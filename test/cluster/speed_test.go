package cluster

import (
	"flag"
	"testing"
	"time"
)

var checkSpeed = &fullSpeed

func init() {
	flag.BoolVar(checkSpeed, "speed", false, "write at full speed, and also check upper bounds on real time, which hold on an idle machine only")
}

// measured logs how long something took. With -speed it fails the test if that exceeds the bound.
func measured(t testing.TB, what string, took, bound time.Duration) {
	t.Helper()
	t.Logf("%s: %v", what, took.Round(100*time.Microsecond))
	if *checkSpeed && took > bound {
		t.Errorf("%s: %v, want at most %v", what, took, bound)
	}
}

// keepsBallot returns a function that fails the test if a shard has had an election since this call.
// The region must lead the shard.
func (c *Cluster) keepsBallot(t testing.TB, shard, region string) (check func()) {
	t.Helper()
	before := c.logsOf(shard)[region].Ballot
	if before == "" {
		t.Fatalf("%s reports no ballot of shard %s", region, shard)
	}
	return func() {
		t.Helper()
		if now := c.logsOf(shard)[region].Ballot; now != before {
			t.Errorf("shard %s has had an election: %s is at ballot %s, and was at %s", shard, region, now, before)
		}
	}
}
