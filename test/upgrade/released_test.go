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

// release is a released commit. No test begins with another one.
type release struct {
	name, commit string
	level        int // the log level of its clusters
}

var (
	release01 = release{"0.1", "0e3dff11506164f9dc54371e41b01d7f394321f7", 1}
	release02 = release{"0.2", "33c92d7e6dfa7246997622457fb9715c6ddaaffb", 5}
	release03 = release{"0.3", "a1cdcca4611ea27d2675670cd26b317f459f43b9", 7}
	release04 = release{"0.4", "1e8eb32c0c97145da2d3e4eb457ab256a7cd7903", 10}
	release05 = release{"0.5", "d8c398283adc6fd1ab18a45dd4c7d15eb38aa947", 11}
	release06 = release{"0.6", "80454dea1e05024ab2877f5461a518e650cc9003", 12}
	release07 = release{"0.7", "d961a1f48864fc5f7d1c59c0995c4585dba7ad69", 13}
	release08 = release{"0.8", "d856a3c87b45e71254b657b94634b3ea824882bb", 14}
	release09 = release{"0.9", "8717ace94b70c2e91eaad38ca54533b0a256ad54", 15}
	release10 = release{"0.10", "d6e2776f44304ffb0dcd016a253f266d565c7bc1", 16}

	// previous is the only release that is upgraded region by region.
	previous = release10
	// older are upgraded with all sidecars stopped.
	older = []release{release01, release02, release03, release04, release05, release06, release07, release08, release09}
)

// since reports whether a release has what another one brought.
func (r release) since(other release) bool { return r.level >= other.level }

var allReleases = flag.Bool("upgrade.release", false, "upgrade from all released commits, not only from the oldest and the last two")

// skipUnlessAllReleases skips a test that only make test-release runs.
func skipUnlessAllReleases(t *testing.T) {
	t.Helper()
	if !*allReleases {
		skip.Because(t, skip.NotAsked, "give -upgrade.release, as make test-release does")
	}
}

// programsOf returns the directory of quorate and paxosctl of a release. Unless the flag asks
// for all, it skips the test of a release that is neither the oldest nor one of the last two.
func programsOf(ctx context.Context, t *testing.T, from release) string {
	t.Helper()
	postgrestest.SkipIfShort(t)
	if from != older[0] && from != older[len(older)-1] && from != previous {
		skipUnlessAllReleases(t)
	}
	commit := from.commit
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
