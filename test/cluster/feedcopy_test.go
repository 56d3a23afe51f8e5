package cluster

import (
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"quorate/deploy/sandbox"
	"quorate/deploy/sandbox/postgres/postgrestest"
)

// The NATS routes of two regions are wrong, so the first keeps the change feed's streams to itself.
func TestFeedIsCopiedBeforeItsRegionLeaves(t *testing.T) {
	leaveAfterHinderedCopy(t, func(c *Cluster, r1, r2 *machine) (routes [2]string, mend func()) {
		closed := c.newBareMachine("closed", "r1", "r2")
		return [2]string{closed.Address("r1"), closed.Address("r2")}, func() {
			for _, m := range []*machine{r1, r2} {
				c.ctl("--addr", r1.Address("admin"), "member", "set", m.Name, "--nats-route", m.Address("nats_cluster"))
			}
		}
	})
}

// Another process has the port of the first region's route, so its NATS server does not start again once it has company.
func TestFeedOfAStoppedServerIsCopiedBeforeItsRegionLeaves(t *testing.T) {
	leaveAfterHinderedCopy(t, func(_ *Cluster, r1, r2 *machine) (routes [2]string, mend func()) {
		taken, err := net.Listen("tcp", r1.Address("nats_cluster"))
		if err != nil {
			t.Fatal(err)
		}
		mend = func() { taken.Close() }
		t.Cleanup(mend)
		return [2]string{r1.Address("nats_cluster"), r2.Address("nats_cluster")}, mend
	})
}

// leaveAfterHinderedCopy adds a second region while something keeps the first from copying its streams. The first cannot be
// removed until that is mended, and then the consumer keeps its place in the second.
func leaveAfterHinderedCopy(t *testing.T, hinder func(c *Cluster, r1, r2 *machine) (routes [2]string, mend func())) {
	postgrestest.SkipIfShort(t)
	t.Parallel()
	c := &Cluster{t: t, Dir: t.TempDir(), desc: &sandbox.Description{}}
	c.watch()
	r1, r2 := c.newMachine("r1"), c.newMachine("r2")
	at := func(m *machine, args ...string) []string {
		return append([]string{"--addr", m.Address("admin")}, args...)
	}
	c.beginWithFeed(r1)

	routes, mend := hinder(c, r1, r2)
	c.ctl(at(r1, "member", "set", "r1", "--nats-route", routes[0])...)
	adding := c.background(at(r1, "member", "add", "r2", "--peer", r2.Address("peer"), "--nats-route", routes[1])...)
	adding.await(t, "quorate join")
	r2.setUp(t, "", "join", "--region", "r2", "--seed", r1.Address("peer")).ends(t, "")
	r2.start()
	adding.ends(t, "")
	const notCopied = "region r1 has not copied the change feed's streams"
	if !strings.Contains(adding.output(), "warning: "+notCopied) {
		t.Errorf("member add does not warn:\n%s", adding.output())
	}
	c.refuses(notCopied, at(r1, "member", "remove", "r1")...)
	c.refuses(notCopied, at(r2, "member", "set", "r1", "--kind", "witness")...)
	c.refuses(notCopied, at(r2, "member", "replace", "r1")...)
	withoutFirst := filepath.Join(c.Dir, "cluster.yaml")
	first := regexp.MustCompile(`(?m)^ *- .*name: "?r1.*\n( +[a-z].*\n)*`)
	if err := os.WriteFile(withoutFirst, []byte(first.ReplaceAllString(c.ctl(at(r2, "cluster", "export")...), "")), 0o600); err != nil {
		t.Fatal(err)
	}
	c.refuses(notCopied, at(r2, "cluster", "apply", "-f", withoutFirst)...)

	mend()
	c.Exec("r1", "INSERT INTO kept VALUES (2)")
	r2.consumes(2, false)
	c.awaitOutput("(?m)^r1 .* ok\nr2 .* ok$", at(r2, "status")...)
	c.ctl(at(r2, "member", "remove", "r1")...)
	c.awaitOutput("(?m)^r2 .*leading .* ok$", at(r2, "status")...)
	c.Exec("r2", "INSERT INTO kept VALUES (3)")
	r2.consumes(3, false)
}
