package cluster

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"quorate/deploy/sandbox"
	"quorate/sidecar/status/history"
	"quorate/test/eventually"
)

// TestOperating gives an operator's commands to one cluster, while clients write.
func TestOperating(t *testing.T) {
	c := Start(t, Options{Regions: 3})
	AppenderSchema(c, c.Leader())
	a := StartAppender(c, 2)
	defer a.Stop()
	for _, step := range []struct {
		name string
		run  func(*testing.T, *Cluster, *Appender)
	}{
		{"shards_change", shardsChange},
		{"history", historyReachesAll},
	} {
		if !t.Run(step.name, func(t *testing.T) { step.run(t, c, a) }) {
			return
		}
	}
	a.Stop()
	c.AwaitEqual()
	a.Check(t, c.Names...)
}

// operate runs a command that must succeed.
func (c *Cluster) operate(t *testing.T, args ...string) string {
	t.Helper()
	out, err := c.Paxosctl(args...)
	if err != nil {
		t.Fatalf("paxosctl %s: %v: %s", strings.Join(args, " "), err, out)
	}
	return out
}

// refusedWith runs a command that must fail, and say why.
func (c *Cluster) refusedWith(t *testing.T, why string, args ...string) {
	t.Helper()
	if out, err := c.Paxosctl(args...); err == nil || !strings.Contains(fmt.Sprint(out, err), why) {
		t.Fatalf("paxosctl %s: %v: %s\nwant a refusal with %q", strings.Join(args, " "), err, out, why)
	}
}

// awaitAnswer waits until a query has a result in a region.
func (c *Cluster) awaitAnswer(t *testing.T, region, query, want string) {
	t.Helper()
	eventually.NoError(t, time.Minute, region+": "+query, func(context.Context) error {
		if got, err := c.Psql(region, "-Atc", query); err != nil || got != want {
			return fmt.Errorf("got %q, %v; want %q", got, err, want)
		}
		return nil
	})
}

func historyReachesAll(t *testing.T, c *Cluster, _ *Appender) {
	c.in(t).Command("shard", "fold", "us") // It prefers the region that is seeded below, which must lead no shard.
	from := c.Leader()
	to, away := c.Others(from)[0], c.Others(from)[1]
	c.KillNow(away, sandbox.Both)
	c.refusedWith(t, "cannot lead", "leader", "transfer", "--to", away, "--reason", "in vain")
	c.operate(t, "leader", "transfer", "--to", to, "--reason", "größere Maschine")
	c.operate(t, "shard", "list")

	// The region was away, and has lost its copy.
	if err := os.RemoveAll(filepath.Join(c.Region(away).DataDirs["sidecar"], history.File)); err != nil {
		t.Fatal(err)
	}
	c.StartAgain(away)
	var acts []history.Act
	c.Eventually(time.Minute, "a history without a warning that a region does not answer", func(context.Context) error {
		return json.Unmarshal([]byte(c.operate(t, "history", "-o", "json")), &acts)
	})
	last := acts[len(acts)-1]
	if last.Command != "paxosctl leader transfer --to="+to || last.Name == "" || last.Role != "admin" || last.Region != from || last.Outcome != history.Done {
		t.Errorf("the last act is %+v", last)
	}
	if !slices.ContainsFunc(acts, func(a history.Act) bool { return a.Reason == "in vain" && a.Outcome != history.Done && a.Error != "" }) {
		t.Errorf("the refused transfer is missing in %+v", acts)
	}
	const query = "SELECT count(*), max(outcome) FILTER (WHERE reason = 'größere Maschine') FROM quorate.history"
	for _, region := range c.Names {
		c.awaitAnswer(t, region, query, fmt.Sprint(len(acts), "|done"))
	}

	seeded := "SELECT oid FROM pg_database WHERE datname = current_database()"
	before, _ := c.Psql(away, "-Atc", seeded)
	c.AllowCopy(away)
	c.operate(t, "replay", "seed", "--region", away, "--reason", "a test")
	c.awaitAnswer(t, away, seeded+" AND oid = "+before, "")
	c.awaitAnswer(t, away, query, fmt.Sprint(len(acts)+1, "|done"))
}
