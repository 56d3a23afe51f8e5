package upgrade

import (
	"context"
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/test/checkout"
	"quorate/test/skip"
)

// The released commits, the oldest first. A cluster of each must be upgradeable without a pause, and
// no test begins with another commit.
const (
	releasedFirst      = "0e3dff11506164f9dc54371e41b01d7f394321f7" // log level 1
	releasedWithShards = "33c92d7e6dfa7246997622457fb9715c6ddaaffb" // log level 5; it has gateways, but no early commits
	releasedWithRecord = "a1cdcca4611ea27d2675670cd26b317f459f43b9" // log level 7; it has large objects and backups too
	releasedWithTags   = "1e8eb32c0c97145da2d3e4eb457ab256a7cd7903" // log level 10
	releasedWithStalls = "d8c398283adc6fd1ab18a45dd4c7d15eb38aa947" // log level 11; its leader steps down at a stall
	releasedWithPieces = "80454dea1e05024ab2877f5461a518e650cc9003" // log level 12; it can lose values of a large transaction
	releasedComputing  = "d961a1f48864fc5f7d1c59c0995c4585dba7ad69" // log level 13; its followers compute values that may differ from the leader's
	releasedWithValues = "d856a3c87b45e71254b657b94634b3ea824882bb" // log level 14; its gateways admit by the password alone
	releasedNewest     = releasedWithValues
)

// The formats of releasedNewest. This tree has the same or newer ones.
const (
	newestSchema = 18
	newestLevel  = 14
)

var allReleases = flag.Bool("upgrade.release", false, "upgrade from all released commits, not only from the first and the newest")

// programsOf returns the directory of quorate and paxosctl as of a released commit. Unless the flag asks
// for all, it skips the test of a release that is neither the first nor the newest.
func programsOf(ctx context.Context, t *testing.T, commit string) string {
	t.Helper()
	postgrestest.SkipIfShort(t)
	if commit != releasedFirst && commit != releasedNewest && !*allReleases {
		skip.Because(t, skip.NotAsked, "give -upgrade.release, as make test-release does")
	}
	cache, err := os.UserCacheDir()
	if err != nil {
		t.Fatalf("find a place for the released programs: %v", err)
	}
	dir := filepath.Join(cache, "quorate", "released-"+commit[:7])
	if _, err := os.Stat(dir); err == nil {
		return dir
	}
	root, err := checkout.Root()
	if err != nil {
		t.Fatal(err)
	}
	if out, err := exec.CommandContext(ctx, "git", "-C", root, "cat-file", "-e", commit+"^{commit}").CombinedOutput(); err != nil {
		skip.Because(t, skip.NoHistory, "git fetch --unshallow brings %s: %s", commit[:7], strings.TrimSpace(string(out)))
	}
	source := t.TempDir()
	run := func(dir, name string, args ...string) {
		t.Helper()
		cmd := exec.CommandContext(ctx, name, args...)
		cmd.Dir = dir
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("build the released programs: %s %s: %v\n%s", name, strings.Join(args, " "), err, out)
		}
	}
	run(root, "git", "archive", "-o", filepath.Join(source, "released.tar"), commit)
	run(source, "tar", "xf", "released.tar")
	// Into place as a whole: another test run may be looking for it.
	if err := os.MkdirAll(filepath.Dir(dir), 0o755); err != nil {
		t.Fatal(err)
	}
	building, err := os.MkdirTemp(filepath.Dir(dir), "building-")
	if err != nil {
		t.Fatal(err)
	}
	defer os.RemoveAll(building)
	run(source, "go", "build", "-o", building+"/", "./cmd/...")
	if err := os.Chmod(building, 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.Rename(building, dir); err != nil && !os.IsExist(err) {
		t.Fatal(err)
	}
	return dir
}
