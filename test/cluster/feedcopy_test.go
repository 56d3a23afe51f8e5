package cluster

import (
	"strings"
	"testing"

	"quorate/deploy/sandbox"
	"quorate/deploy/sandbox/postgres/postgrestest"
)

// The NATS routes of two regions are wrong, so the first keeps the change feed's streams to itself. It cannot be removed
// until the routes are corrected, and then the consumer keeps its place in the second.
func TestFeedIsCopiedBeforeItsRegionLeaves(t *testing.T) {
	postgrestest.SkipIfShort(t)
	t.Parallel()
	c := &Cluster{t: t, Dir: t.TempDir(), desc: &sandbox.Description{}}
	c.watch()
	r1, r2, closed := c.newMachine("r1"), c.newMachine("r2"), c.newBareMachine("closed", "r1", "r2")
	at := func(m *machine, args ...string) []string {
		return append([]string{"--addr", m.Address("admin")}, args...)
	}
	c.beginWithFeed(r1)

	c.ctl(at(r1, "member", "set", "r1", "--nats-route", closed.Address("r1"))...)
	adding := c.background(at(r1, "member", "add", "r2", "--peer", r2.Address("peer"), "--nats-route", closed.Address("r2"))...)
	adding.await(t, "quorate join")
	r2.setUp(t, "", "join", "--region", "r2", "--seed", r1.Address("peer")).ends(t, "")
	r2.start()
	adding.ends(t, "")
	const notCopied = "region r1 has not copied the change feed's streams"
	if !strings.Contains(adding.output(), "warning: "+notCopied) {
		t.Errorf("member add does not warn:\n%s", adding.output())
	}
	c.refuses(notCopied, at(r1, "member", "remove", "r1")...)

	c.ctl(at(r1, "member", "set", "r1", "--nats-route", r1.Address("nats_cluster"))...)
	c.ctl(at(r1, "member", "set", "r2", "--nats-route", r2.Address("nats_cluster"))...)
	c.Exec("r1", "INSERT INTO kept VALUES (2)")
	r2.consumes(2, false)
	c.awaitOutput("(?m)^r1 .* ok\nr2 .* ok$", at(r2, "status")...)
	c.ctl(at(r2, "member", "remove", "r1")...)
	c.awaitOutput("(?m)^r2 .*leading .* ok$", at(r2, "status")...)
	c.Exec("r2", "INSERT INTO kept VALUES (3)")
	r2.consumes(3, false)
}
