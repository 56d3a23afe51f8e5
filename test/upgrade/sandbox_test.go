package upgrade

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"syscall"
	"testing"
	"time"

	"go.yaml.in/yaml/v3"

	"quorate/deploy/sandbox"
	"quorate/sidecar/status/admin"
	"quorate/test/cluster"
)

// daemonScript starts, in a region's directory, the daemon that the region has.
const daemonScript = `#!/bin/sh
[ -e upgraded ] && exec '%s' "$@"
exec '%s' "$@"
`

// clusterWithin bounds what a test does with its cluster. Builds, which may be slow, come before.
const clusterWithin = 10 * time.Minute

// upgrading is a cluster of three regions on its way from the programs of a release to this tree's.
type upgrading struct {
	*cluster.Cluster
	t        *testing.T
	from     release
	released string // the directory of that release's programs
	client   *sandbox.Client
	paxosctl string            // of this tree
	writers  *cluster.Appender // nil: nobody writes during the upgrade
	steps    int
	ended    <-chan struct{} // closed when the supervisor has exited

	whileAway func(region string) // whileAway, if not nil, runs between the end and the start of a sidecar.
}

// found starts a sandbox by the paxosctl of a release, which stays its supervisor. The context ends after clusterWithin.
func found(t *testing.T, from release, flags ...string) (context.Context, *upgrading) {
	t.Helper()
	r := &upgrading{t: t, from: from, released: programsOf(t.Context(), t, from), paxosctl: filepath.Join(cluster.Binaries(t), "paxosctl")}
	ctx, cancel := context.WithTimeout(t.Context(), clusterWithin)
	t.Cleanup(cancel)
	dir, err := os.MkdirTemp("/tmp", "quorate-upgrade-")
	if err != nil {
		t.Fatal(err)
	}
	if err := os.Chmod(dir, 0o755); err != nil { // user postgres has to enter it
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("logs are kept in %s", dir)
			return
		}
		os.RemoveAll(dir)
	})
	daemon := filepath.Join(dir, "daemon")
	if err := os.WriteFile(daemon, fmt.Appendf(nil, daemonScript, cluster.Daemon(t), filepath.Join(r.released, "quorate")), 0o755); err != nil {
		t.Fatal(err)
	}
	r.up(ctx, filepath.Join(r.released, "paxosctl"), dir, append(flags, "--regions", "3", "--quorate", daemon)...)
	return ctx, r
}

// up runs a paxosctl as the supervisor of the sandbox in dir until the test ends or
// the sandbox is taken down.
func (r *upgrading) up(ctx context.Context, paxosctl, dir string, flags ...string) {
	r.t.Helper()
	cmd := exec.Command(paxosctl, append([]string{"dev", "up", "--dir", dir}, flags...)...)
	log, err := os.CreateTemp(dir, "supervisor-*.log")
	if err != nil {
		r.t.Fatal(err)
	}
	defer log.Close()
	cmd.Stdout, cmd.Stderr = log, log
	// Ended with the thread that started it, which is this test's to its end: so
	// nothing stays behind where the test is killed.
	runtime.LockOSThread()
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGTERM}
	if err := cmd.Start(); err != nil {
		r.t.Fatal(err)
	}
	ended := make(chan struct{})
	r.ended = ended
	go func() {
		defer close(ended)
		_ = cmd.Wait() // its log tells why it ended
	}()
	r.t.Cleanup(func() {
		_ = cmd.Process.Signal(syscall.SIGTERM)
		<-ended
	})
	if err := sandbox.AwaitDetached(ctx, dir, ended, log.Name(), func(string) {}); err != nil {
		r.t.Fatalf("%s dev up: %v (logs in %s)", paxosctl, err, dir)
	}
	r.Cluster = cluster.Attach(r.t, dir)
	// The supervisor makes a wait of its own, and takes the sandbox down if a sidecar is stopped before that has ended.
	r.Eventually(time.Minute, "the supervisor's own word that it is ready", func(context.Context) error {
		if said, err := os.ReadFile(log.Name()); err != nil || !bytes.Contains(said, []byte("\nready; ")) {
			return fmt.Errorf("it has said %q (%v)", said, err)
		}
		return nil
	})
	if r.client, err = sandbox.Connect(dir); err != nil {
		r.t.Fatal(err)
	}
}

// upgradedFile is the file that has daemonScript start this tree's daemon in a region. It holds the region.yaml of before.
func (r *upgrading) upgradedFile(region string) string {
	return filepath.Join(r.Dir, region, "upgraded")
}

func (r *upgrading) regionFile(region string) string {
	return filepath.Join(r.Dir, region, "region.yaml")
}

func (r *upgrading) isUpgraded(region string) bool {
	_, err := os.Stat(r.upgradedFile(region))
	return err == nil
}

// install gives a region this tree's programs for its next start, and the keys without which these refuse an older region.yaml.
func (r *upgrading) install(region string) {
	r.t.Helper()
	if r.isUpgraded(region) {
		return
	}
	r.installWith(region, func(file map[string]any) {
		if file["enforce_pg_hba"] == nil {
			file["enforce_pg_hba"] = true
		}
		if file["tls"] == nil {
			file["tls"] = map[string]any{"insecure": true}
		}
	})
}

// installWith is install with any edit of the region.yaml.
func (r *upgrading) installWith(region string, edit func(file map[string]any)) {
	r.t.Helper()
	before, err := os.ReadFile(r.regionFile(region))
	if err == nil {
		err = os.WriteFile(r.upgradedFile(region), before, 0o644)
	}
	if err != nil {
		r.t.Fatal(err)
	}
	r.editFile(region, edit)
}

// installReleased gives a region the released programs and its former region.yaml for its next start.
func (r *upgrading) installReleased(region string) {
	r.t.Helper()
	if err := os.Rename(r.upgradedFile(region), r.regionFile(region)); err != nil {
		r.t.Fatal(err)
	}
}

// editFile changes the region.yaml of a region.
func (r *upgrading) editFile(region string, edit func(file map[string]any)) {
	r.t.Helper()
	var file map[string]any
	text, err := os.ReadFile(r.regionFile(region))
	if err == nil {
		err = yaml.Unmarshal(text, &file)
	}
	if err != nil {
		r.t.Fatal(err)
	}
	edit(file)
	if text, err = yaml.Marshal(file); err == nil {
		err = os.WriteFile(r.regionFile(region), text, 0o644)
	}
	if err != nil {
		r.t.Fatal(err)
	}
}

// upgrade restarts a region's sidecar as this tree's.
func (r *upgrading) upgrade(ctx context.Context, region string) {
	r.t.Helper()
	r.install(region)
	r.restart(ctx, region)
	r.awaitWrites()
	r.awaitState(region, admin.StateFollowing, admin.StateLeading)
}

// goBack restarts a region's sidecar as the released one, which stops if it cannot read what the new one wrote.
func (r *upgrading) goBack(ctx context.Context, region string) {
	r.t.Helper()
	r.installReleased(region)
	r.restart(ctx, region)
	r.awaitWrites()
	r.awaitState(region, admin.StateFollowing, admin.StateLeading, admin.StateStopped)
}

// upgradeCold stops all sidecars and starts this tree's, as docs/upgrading.md says.
func (r *upgrading) upgradeCold(ctx context.Context) {
	r.t.Helper()
	leader := r.Leader()
	for _, region := range append(r.Others(leader), leader) {
		r.stop(region)
	}
	for _, region := range append([]string{leader}, r.Others(leader)...) {
		r.install(region)
		r.start(ctx, region)
	}
	for _, region := range r.Names {
		r.awaitState(region, admin.StateFollowing, admin.StateLeading)
	}
	r.awaitWrites()
}

func (r *upgrading) awaitWrites() {
	r.t.Helper()
	if r.writers != nil {
		r.writers.AwaitProgress(r.t, 100, 30*time.Second)
	}
}

// awaitState waits as docs/upgrading.md asks of the operator: a region that is still starting cannot take over from the next.
func (r *upgrading) awaitState(region string, states ...string) {
	r.t.Helper()
	r.Eventually(time.Minute, "the start of "+region, func(context.Context) error {
		if s := r.Region(region); !slices.Contains(states, s.State) {
			return fmt.Errorf("it is %s: %s", s.State, s.Health)
		}
		return nil
	})
}

func (r *upgrading) restart(ctx context.Context, region string) {
	r.t.Helper()
	r.stop(region)
	r.start(ctx, region)
}

// stop asks a sidecar to end, as an operator would.
func (r *upgrading) stop(region string) {
	r.t.Helper()
	pid := r.Region(region).SidecarPID
	if pid == 0 {
		r.t.Fatalf("the sidecar of %s does not run", region)
	}
	if err := syscall.Kill(pid, syscall.SIGTERM); err != nil {
		r.t.Fatalf("end the sidecar of %s, process %d: %v", region, pid, err)
	}
	r.Eventually(30*time.Second, "the end of the sidecar of "+region, func(context.Context) error {
		if r.Region(region).SidecarPID != 0 {
			return errors.New("it runs on")
		}
		return nil
	})
}

func (r *upgrading) kill(ctx context.Context, region string, part sandbox.Part) {
	r.t.Helper()
	if err := r.client.Kill(ctx, region, part); err != nil {
		r.t.Fatalf("kill %s of %s: %v", part, region, err)
	}
}

func (r *upgrading) start(ctx context.Context, region string) {
	r.t.Helper()
	if r.whileAway != nil {
		r.whileAway(region)
	}
	if err := r.client.StartRegion(ctx, region); err != nil {
		r.t.Fatalf("start the sidecar of %s: %v", region, err)
	}
}

func (r *upgrading) exec(statements ...string) {
	r.t.Helper()
	r.Exec(r.Leader(), statements...)
}
