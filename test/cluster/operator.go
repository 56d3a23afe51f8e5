package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"quorate/sidecar/status/admin"
	"quorate/test/eventually"
)

// Paxosctl runs the command on this sandbox and returns its output.
func (c *Cluster) Paxosctl(args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, filepath.Join(Binaries(c.t), "paxosctl"), append(args, "--dir", c.Dir)...)
	out, err := cmd.CombinedOutput()
	return strings.TrimSpace(string(out)), err
}

// ctl is Paxosctl for a command that must succeed.
func (c *Cluster) ctl(args ...string) string {
	c.t.Helper()
	out, err := c.Paxosctl(args...)
	if err != nil {
		c.t.Fatalf("paxosctl %s: %v\n%s", strings.Join(args, " "), err, out)
	}
	return out
}

// Command waits until every shard has a leader, runs a command of paxosctl that must succeed, and returns its output.
func (c *Cluster) Command(args ...string) string {
	c.t.Helper()
	return c.once(c.awaitLeaders, args)
}

// AwaitAccepted waits until the dry run of a command succeeds.
func (c *Cluster) AwaitAccepted(args ...string) {
	c.t.Helper()
	args = slices.Concat(args, []string{"--dry-run"})
	c.Eventually(time.Minute, strings.Join(args, " "), func(context.Context) error {
		if out, err := c.Paxosctl(args...); err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	})
}

// HandOver waits until a region is ready to lead, transfers leadership to it, and returns the output of paxosctl.
// A refusal fails the test.
func (c *Cluster) HandOver(to string, flags ...string) string {
	c.t.Helper()
	return c.HandOverShard(admin.MainShard, to, flags...)
}

// HandOverShard is HandOver for any shard with a log of its own.
func (c *Cluster) HandOverShard(shard, to string, flags ...string) string {
	c.t.Helper()
	args := append([]string{"leader", "transfer", "--to", to}, flags...)
	if shard != admin.MainShard {
		args = append(args, "--shard", shard)
	}
	var before int
	transfer := func() string {
		c.t.Helper()
		before = c.handBacks()
		c.awaitSuccessor(shard, to)
		return c.ctl(args...)
	}
	out := transfer()
	// The command does not wait for a region that was elected just before it.
	c.Eventually(time.Minute, to+" takes the writes of "+shard, func(ctx context.Context) error {
		leader, err := c.views(ctx, shard).ofLeader()
		if err == nil && leader.Region != to {
			// A region that led already may have been about to hand back.
			if !c.handsBackAfter(before) {
				c.t.Fatalf("%s leads, although paxosctl said: %s", leader.Region, out)
			}
			c.t.Logf("repeated, because %s went back to %s meanwhile: %s", shard, leader.Region, out)
			out = transfer()
			return errors.New("it has gone back")
		}
		return err
	})
	return out
}

// answeredLate matches the refusal of a command, before it has changed anything, because a region that runs took
// longer to answer than the leader waits. Several clusters that share two processors cause that.
var answeredLate = regexp.MustCompile(`does not show its region.yaml \((context deadline exceeded|timed out)|do not answer, or run a version that knows no shards`)

// repeatsMax bounds how often a test repeats a command.
const repeatsMax = 2

// Once runs a command after its precondition, and returns its output. A failure fails the test, as it would stop an
// operator, unless a region has answered late, or excuse names another reason that no precondition can rule out. excuse may be nil.
func Once(t testing.TB, precondition func(), command func() (string, error), excuse func() string) string {
	t.Helper()
	for repeats := 0; ; repeats++ {
		precondition()
		out, err := command()
		if err == nil {
			return out
		}
		t.Logf("%v: %s", err, out)
		var reason string
		switch {
		case repeats == repeatsMax:
		case answeredLate.MatchString(out):
			reason = "a region answered late"
		case excuse != nil:
			reason = excuse()
		}
		if reason == "" {
			t.Fatalf("%v: %s", err, out)
		}
		t.Logf("repeated, because %s", reason)
	}
}

// once is Once for paxosctl, in a cluster whose shards may have preferred regions.
func (c *Cluster) once(precondition func(), args []string) string {
	c.t.Helper()
	var before int
	return Once(c.t, precondition, func() (string, error) {
		before = c.handBacks()
		out, err := c.Paxosctl(args...)
		if err != nil {
			err = fmt.Errorf("paxosctl %s: %w", strings.Join(args, " "), err)
		}
		return out, err
	}, func() string {
		precondition() // A hand-back is logged only when its region takes writes.
		if !c.handsBackAfter(before) {
			return ""
		}
		return "a shard went back to its preferred region meanwhile"
	})
}

// handBacks counts the transfers that the sidecars have made by themselves, to a preferred region.
func (c *Cluster) handBacks() (n int) {
	for _, r := range c.desc.Regions {
		log, _ := os.ReadFile(filepath.Join(c.Dir, r.Name, "log", "quorate.log")) // A machine that has joined logs elsewhere.
		n += bytes.Count(log, []byte("leadership handed back to the preferred region"))
	}
	return n
}

// handsBackAfter reports whether such a transfer was made since they were counted, or ends within a moment.
func (c *Cluster) handsBackAfter(counted int) bool {
	const moment, pause = 2 * time.Second, 100 * time.Millisecond
	return eventually.Poll(context.Background(), moment, eventually.Pause{Min: pause, Max: pause}, func(context.Context) error {
		if c.handBacks() <= counted {
			return errors.New("none")
		}
		return nil
	}) == nil
}

// MetricsAt returns the answer that Prometheus would get at an address.
func MetricsAt(t testing.TB, address string) string {
	t.Helper()
	res, err := http.Get("http://" + address + "/metrics")
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	text, err := io.ReadAll(res.Body)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}
