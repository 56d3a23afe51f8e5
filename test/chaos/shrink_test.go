package chaos

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"quorate/test/overlay"
)

var shrinkFor = flag.Duration("chaos.shrink", 0, "after a failure, begin runs with fewer features for so long, to find the shortest set that still fails")

// shrink returns a part of the features that fails, and of which none can be left out. It leaves out many at
// once first. All the features together must fail.
func shrink(on features, fails func(features) bool) features {
	passed := map[string]bool{}
	for size := len(on); size > 0; size /= 2 {
		for from := 0; from < len(on); {
			rest := slices.Concat(on[:from], on[min(from+size, len(on)):])
			if !passed[rest.String()] && fails(rest) {
				on = rest
			} else {
				passed[rest.String()] = true
				from += size
			}
		}
	}
	return on
}

// reportShortest plays a game that has failed again with fewer features, and prints the shortest set that was
// seen to fail. It keeps the logs of that run. A seed does not repeat a run, so a set may pass by luck.
func reportShortest(t *testing.T, failed game, after time.Duration) {
	if *shrinkFor == 0 {
		t.Logf("to find the shortest set of features that still fails: %s", failed.command())
		return
	}
	deadline, complete, output := time.Now().Add(*shrinkFor), true, ""
	g := failed
	g.duration = max(failed.duration, time.Minute)
	if after < failed.duration/2 {
		g.duration = max(2*after, time.Minute)
	}
	shortest := shrink(failed.features, func(on features) bool {
		if len(kindsOf(g.seed, on, *only)) == 0 {
			return false
		}
		if time.Now().After(deadline) {
			complete = false
			return false
		}
		g.features = on
		out, err := g.playApart(t)
		if err == nil {
			t.Logf("passes with %v", on)
			return false
		}
		t.Logf("fails with %v", on)
		overlay.RemoveKeptLogs([]byte(output))
		output = out
		return true
	})
	if !complete {
		t.Logf("the search has ended after %v (-chaos.shrink): a shorter set may fail too", *shrinkFor)
	}
	if g.features = shortest; output != "" {
		t.Logf("the last run that failed:\n%s", output)
	}
	t.Logf("the shortest set of features that still fails: %v\n%s", shortest, g.command())
}

// passedOn returns the flags that the suite was given, except those that describe one game or the search.
func passedOn() (flags []string) {
	own := []string{"seed", "seeds", "duration", "features", "shrink", "release"}
	flag.Visit(func(f *flag.Flag) {
		if name, ok := strings.CutPrefix(f.Name, "chaos."); ok && !slices.Contains(own, name) {
			flags = append(flags, fmt.Sprintf("-%s=%v", f.Name, f.Value))
		}
	})
	return flags
}

// command returns the command that plays the game again. By default, make chaos adds further kinds of faults.
func (g game) command() string {
	if g.packets {
		return fmt.Sprintf("go test ./test/chaos -timeout 0 -run '^TestPackets$' -chaos.packets -chaos.seed=%d -chaos.duration=%v -chaos.features=%v -chaos.only=%q", g.seed, g.duration, g.features, *only)
	}
	flags := []string{"-chaos.features=" + g.features.String(), "-chaos.database=" + g.database(), fmt.Sprint("-chaos.points=", *withPoints), fmt.Sprint("-chaos.disks=", *withDisks)}
	for _, f := range passedOn() {
		if strings.Contains(f, " ") {
			f = `"` + f + `"`
		}
		if !slices.Contains(flags, f) {
			flags = append(flags, f)
		}
	}
	return fmt.Sprintf("make chaos SEED=%d DURATION=%v CHAOS='%s'", g.seed, g.duration, strings.Join(flags, " "))
}

// playApart plays the game in a process of its own, and returns its output.
func (g game) playApart(t *testing.T) (string, error) {
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	limit := g.duration + 20*time.Minute
	ctx, cancel := context.WithTimeout(t.Context(), limit+time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, self, append(passedOn(), "-test.run=^TestChaos$", fmt.Sprint("-test.timeout=", limit),
		fmt.Sprint("-chaos.seed=", g.seed), fmt.Sprint("-chaos.duration=", g.duration), "-chaos.features="+g.features.String(), "-chaos.database="+g.database())...)
	out, err := cmd.CombinedOutput()
	if cmd.ProcessState == nil {
		t.Fatalf("start a run with fewer features: %v", err)
	}
	return string(out), err
}

func TestShrink(t *testing.T) {
	for _, needed := range []features{nil, {withFeed}, {withFiveRegions, withAwkward}, {withShards, withEarlyCommits, withRoles}, everyFeature} {
		tried := map[string]bool{}
		got := shrink(everyFeature, func(on features) bool {
			if tried[on.String()] {
				t.Errorf("%v is tried twice", on)
			}
			tried[on.String()] = true
			return !slices.ContainsFunc(needed, func(f feature) bool { return !on.has(f) })
		})
		if !slices.Equal(got, needed) {
			t.Errorf("got %v, want %v", got, needed)
		}
		if len(needed) <= 2 && len(tried) >= len(everyFeature) {
			t.Errorf("%d runs to find %v", len(tried), needed)
		}
	}
}
