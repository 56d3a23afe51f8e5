package upgrade

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"go.yaml.in/yaml/v3"

	"quorate/replication/catalog"
	"quorate/test/cluster"
)

// A cluster of the first release follows its files after the upgrade too, until it adopts a record.
func TestOldFilesStillRule(t *testing.T) {
	old := programsOf(t.Context(), t, releasedFirst)
	cluster.Binaries(t)
	ctx, cancel := context.WithTimeout(t.Context(), clusterWithin)
	defer cancel()
	r := found(ctx, t, old)
	cluster.AppenderSchema(r.Cluster, r.Leader())
	r.writers = cluster.StartAppender(r.Cluster, 1)
	defer r.writers.Stop()
	// Each file changes as its sidecar is upgraded.
	for _, region := range []string{"r3", "r2", "r1"} {
		r.declines(`upgrade[^-]`, "cluster", "adopt") // not the name of the sandbox's directory
		r.giveKind(region, "r3", "learner")
		r.upgrade(ctx, region)
	}
	for _, region := range r.Names {
		r.levels(region, catalog.LevelMax)
	}
	r.declines("cluster adopt", "member", "remove", "r3")
	r.declines("cluster adopt", "member", "drain", "r3")
	r.declines("run paxosctl member apply", "cluster", "adopt")
	r.changes("voter to learner", "member", "apply")
	r.says(`(?m)^r3 +3 +learner`, "member", "list")

	r.changes("r3 is recorded as a learner", "cluster", "adopt")
	r.changes("r3", "member", "set", "r3", "--kind", "voter")
	r.restart(ctx, "r3") // with a file that no longer counts
	r.says(`(?m)^r3 +3 +voter`, "member", "list")
	r.declines("paxosctl cluster apply", "member", "apply")
	r.writers.Stop()
	r.AwaitEqual()
	r.writers.Check(t)
}

// changes runs a command as soon as its dry run is accepted. It must print a text.
func (r *rolling) changes(text string, args ...string) {
	r.t.Helper()
	r.AwaitAccepted(args...)
	if out := r.Command(args...); !strings.Contains(out, text) {
		r.t.Fatalf("paxosctl %v does not print %q: %s", args, text, out)
	}
}

// declines runs a command as soon as its dry run gives a reason that matches a pattern. It must fail for that reason.
func (r *rolling) declines(pattern string, args ...string) {
	r.t.Helper()
	r.says(pattern, slices.Concat(args, []string{"--dry-run"})...)
	if out, err := r.Paxosctl(args...); err == nil || !regexp.MustCompile(pattern).MatchString(out) {
		r.t.Fatalf("paxosctl %v: %v: %s\nwant a refusal that matches %s", args, err, out, pattern)
	}
}

// says repeats a read-only command of this tree's paxosctl until it prints something that matches a pattern.
func (r *rolling) says(pattern string, args ...string) {
	r.t.Helper()
	r.Eventually(time.Minute, fmt.Sprintf("paxosctl %v prints %s", args, pattern), func(ctx context.Context) error {
		out, err := exec.CommandContext(ctx, r.paxosctl, append(args, "--dir", r.Dir)...).CombinedOutput()
		if !regexp.MustCompile(pattern).Match(out) {
			return fmt.Errorf("%s (%v)", out, err)
		}
		return nil
	})
}

// giveKind edits the kind of a region in the file of another.
func (r *rolling) giveKind(in, region, kind string) {
	r.t.Helper()
	path := filepath.Join(r.Dir, in, "region.yaml")
	var file map[string]any
	text, err := os.ReadFile(path)
	if err == nil {
		err = yaml.Unmarshal(text, &file)
	}
	if err != nil {
		r.t.Fatal(err)
	}
	for _, entry := range file["regions"].([]any) {
		if entry := entry.(map[string]any); entry["name"] == region {
			entry["kind"] = kind
		}
	}
	if text, err = yaml.Marshal(file); err == nil {
		err = os.WriteFile(path, text, 0o644)
	}
	if err != nil {
		r.t.Fatal(err)
	}
}
