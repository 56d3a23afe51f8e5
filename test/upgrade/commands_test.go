package upgrade

import (
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"
)

// releasedCommand runs the released paxosctl, fails the test unless that ends with an exit code, and returns its output.
func (r *upgrading) releasedCommand(ctx context.Context, wantExit int, args ...string) string {
	r.t.Helper()
	cmd := exec.CommandContext(ctx, filepath.Join(r.released, "paxosctl"), append(args, "--dir", r.Dir)...)
	out, err := cmd.CombinedOutput()
	if r.t.Logf("paxosctl %s\n%s", strings.Join(args, " "), out); cmd.ProcessState.ExitCode() != wantExit {
		r.t.Fatalf("%v, want exit code %d", err, wantExit)
	}
	return string(out)
}

// prepare repeats a command of the released paxosctl until it succeeds, and returns its output. It is for commands that
// only give a test its starting point. Each release has other preconditions for them.
func (r *upgrading) prepare(args ...string) (output string) {
	r.t.Helper()
	r.Rarely().Eventually(2*time.Minute, fmt.Sprintf("paxosctl %v of release %s", args, r.from.name), func(ctx context.Context) error {
		out, err := exec.CommandContext(ctx, filepath.Join(r.released, "paxosctl"), append(args, "--dir", r.Dir)...).CombinedOutput()
		if output = string(out); err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	})
	return output
}

// changes runs a command as soon as its dry run is accepted. It must print a text.
func (r *upgrading) changes(text string, args ...string) {
	r.t.Helper()
	r.AwaitAccepted(args...)
	if out := r.Command(args...); !strings.Contains(out, text) {
		r.t.Fatalf("paxosctl %v does not print %q: %s", args, text, out)
	}
}

// declines runs a command as soon as its dry run gives a reason that matches a pattern. It must fail for that reason.
func (r *upgrading) declines(pattern string, args ...string) {
	r.t.Helper()
	r.says(pattern, slices.Concat(args, []string{"--dry-run"})...)
	if out, err := r.Paxosctl(args...); err == nil || !regexp.MustCompile(pattern).MatchString(out) {
		r.t.Fatalf("paxosctl %v: %v: %s\nwant a refusal that matches %s", args, err, out, pattern)
	}
}

// says repeats a read-only command of this tree's paxosctl until it prints something that matches a pattern.
func (r *upgrading) says(pattern string, args ...string) {
	r.t.Helper()
	r.Eventually(time.Minute, fmt.Sprintf("paxosctl %v prints %s", args, pattern), func(ctx context.Context) error {
		out, err := exec.CommandContext(ctx, r.paxosctl, append(args, "--dir", r.Dir)...).CombinedOutput()
		if !regexp.MustCompile(pattern).Match(out) {
			return fmt.Errorf("%s (%v)", out, err)
		}
		return nil
	})
}
