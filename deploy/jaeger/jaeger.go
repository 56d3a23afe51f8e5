// Package jaeger provides Jaeger, the viewer of traces that the sandbox runs. It takes the one on the PATH if that
// has version 2. Otherwise it builds the server by the recipe in build.sh, and takes the web UI, which Jaeger's Go
// module lacks, from conda-forge's package. Nothing of Jaeger is linked into Quorate.
package jaeger

import (
	"context"
	_ "embed"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"
)

//go:embed build.sh
var recipe string

// Version is the release that the recipe builds.
func Version() string {
	_, rest, _ := strings.Cut(recipe, "\nversion=")
	version, _, _ := strings.Cut(rest, "\n")
	return version
}

// builtName names the built server in the cache, where earlier versions of Quorate keep Jaeger 1.
func builtName() string { return "jaeger2-" + Version() }

// Binary returns Jaeger's server, building it into the user's cache
// directory the first time. That takes minutes, the Go toolchain, and the Go
// module proxy.
func Binary(ctx context.Context) (string, error) {
	file, found, err := cached(builtName())
	if found || err != nil {
		return file, err
	}
	cmd := exec.CommandContext(ctx, "bash", "-s", "--", file)
	cmd.Stdin = strings.NewReader(recipe)
	// What is broken off ends with all that it runs: a compiler left over would go
	// on for minutes, and its output be waited for.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGTERM) }
	cmd.WaitDelay = 5 * time.Second
	if out, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build Jaeger: %w\n%s", err, out)
	}
	return file, nil
}

// cached returns the path of something in the user's cache directory, and whether it is there.
func cached(name string) (path string, found bool, err error) {
	cache, err := os.UserCacheDir()
	if err != nil {
		return "", false, fmt.Errorf("find a place for Jaeger: %w", err)
	}
	path = filepath.Join(cache, "quorate", name)
	_, err = os.Stat(path)
	return path, err == nil, nil
}
