package upgrade

import (
	"context"
	"os/exec"
	"path/filepath"
	"strings"
	"time"
)

// exitDiffers is the exit code of a paxosctl verify that has found a difference.
const exitDiffers = 7

// commands runs a paxosctl, fails the test unless that ends with an exit code, and returns its output.
type commands func(wantExit int, args ...string) string

// commandsOf returns the commands of the released programs in a directory.
func (r *rolling) commandsOf(ctx context.Context, old string) commands {
	return func(wantExit int, args ...string) string {
		r.t.Helper()
		cmd := exec.CommandContext(ctx, filepath.Join(old, "paxosctl"), append(args, "--dir", r.Dir)...)
		out, err := cmd.CombinedOutput()
		if r.t.Logf("paxosctl %s\n%s", strings.Join(args, " "), out); cmd.ProcessState.ExitCode() != wantExit {
			r.t.Fatalf("%v, want exit code %d", err, wantExit)
		}
		return string(out)
	}
}

// seedFollowers gives both followers a copy that stems from the leader, as CHANGELOG.md says. isRight fails for
// a database that is still wrong.
func (r *rolling) seedFollowers(released commands, isRight func(ctx context.Context, dsn string) error) {
	r.t.Helper()
	leader := r.Leader()
	followers := r.Others(leader)
	released(0, "cluster", "adopt")
	released(0, "member", "drain", followers[1])
	r.AllowCopy(followers...)
	for _, region := range followers {
		released(0, "replay", "seed", "--region", region)
		r.Eventually(3*time.Minute, "the new copy of "+region, func(ctx context.Context) error { return isRight(ctx, r.DSN(region)) })
		r.AwaitEqual(leader, region)
		if region == followers[0] {
			released(0, "member", "undrain", followers[1])
		}
	}
}
