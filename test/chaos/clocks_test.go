package chaos

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"syscall"
	"testing"
	"time"

	"quorate/deploy/sandbox/ports"
	"quorate/deploy/sandbox/postgres"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
	"quorate/replication/catalog/catalogtest"
)

// Each region has its own wall clock, which the file "clock" in its directory sets
// ahead or back. For the region's servers, a library between them and the system's
// library does that; for its sidecar, the copies of the sources do.

// clockEdits are where a sidecar looks at the wall clock and acts on it.
var clockEdits = []edit{
	{"paxosgroup/runner/clock.go", "\twall = wall.Round(0) //", "\twall = wall.Round(0).Add(chaosClock()) //"},
	{"replication/capture/merger.go", "uint64(time.Now().UnixNano())", "uint64(time.Now().Add(chaosClock()).UnixNano())"},
}

const clockSource = `
func chaosClock() time.Duration {
	text, err := os.ReadFile("clock")
	if err != nil {
		return 0
	}
	seconds, _ := strconv.Atoi(string(text))
	return time.Duration(seconds) * time.Second
}
`

// buildServers returns a directory of PostgreSQL's programs in which the server has
// such a clock.
func buildServers(t *testing.T) string {
	t.Helper()
	bin, err := postgres.BinDir()
	if err != nil {
		t.Fatal(err)
	}
	dir, err := os.MkdirTemp("/tmp", "quorate-clock-") // user postgres has to enter it
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	programs, err := filepath.Glob(filepath.Join(bin, "*"))
	errs := []error{err, os.Chmod(dir, 0o755)}
	for _, p := range programs {
		if filepath.Base(p) != "postgres" {
			errs = append(errs, os.Symlink(p, filepath.Join(dir, filepath.Base(p))))
		}
	}
	library := filepath.Join(dir, "clock.so")
	if out, err := exec.Command("cc", "-shared", "-fPIC", "-O2", "-o", library, "testdata/clock.c").CombinedOutput(); err != nil {
		t.Fatalf("cc: %v (Debian, Ubuntu: apt-get install gcc libc6-dev)\n%s", err, out)
	}
	script := fmt.Sprintf("#!/bin/sh\nLD_PRELOAD=%s exec %s/postgres \"$@\"\n", library, bin)
	if err := errors.Join(append(errs, os.WriteFile(filepath.Join(dir, "postgres"), []byte(script), 0o755))...); err != nil {
		t.Fatal(err)
	}
	return dir
}

// clockKinds are the faults of time.
var clockKinds = []kind{
	{"wall clock set back", 4, both, setClock(-1)},
	{"wall clock set ahead", 3, both, setClock(1)},
	{"certificate expires", 2, both, expireCertificate},
}

func (r *run) clock(region string) string { return filepath.Join(r.Dir, region, "clock") }

// setClock changes a region's wall clock by seconds, minutes, hours or days. Correcting
// it afterwards is another step of the clock.
func setClock(direction int) injection {
	return func(ctx context.Context, r *run, f fault) (func(context.Context) error, error) {
		region := r.regionOf(ctx, f)
		step := [...]time.Duration{2 * time.Second, 90 * time.Second, time.Hour, 24 * time.Hour}[f.n/5%4]
		text := strconv.Itoa(direction * int(step/time.Second))
		if err := os.WriteFile(r.clock(region)+".new", []byte(text), 0o644); err != nil {
			return nil, err
		}
		return func(context.Context) error {
			_ = os.Remove(r.clock(region)) // an error: it was set right with another step
			return nil
		}, os.Rename(r.clock(region)+".new", r.clock(region))
	}
}

// A region reloads its server's configuration at each change of its role. That ends also if the clock was ahead the last time.
func TestReloadAfterTheClockWasAhead(t *testing.T) {
	postgrestest.SkipIfShort(t)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	bin := buildServers(t)
	port, err := ports.Free()
	s, clock := &postgres.Server{BinDir: bin, Dir: filepath.Join(bin, "server"), Port: port}, filepath.Join(bin, "clock")
	if err := errors.Join(err, os.WriteFile(clock, []byte("3600"), 0o644), s.Init(ctx)); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := s.Stop(context.Background(), syscall.SIGQUIT); err != nil {
			t.Error(err)
		}
	})
	if _, err := s.Start(ctx); err != nil {
		t.Fatal(err)
	}
	own := catalogtest.Sidecar(t, s, "postgres")
	if err := errors.Join(catalog.Install(ctx, own, catalog.Options{ClusterID: "c", Region: "r1", Level: catalog.LevelMax}), os.Remove(clock)); err != nil {
		t.Fatal(err)
	}
	var ahead bool
	if err := own.QueryRow(ctx, "SELECT pg_conf_load_time() > clock_timestamp()").Scan(&ahead); err != nil || !ahead {
		t.Fatalf("the server's clock was not set back: %v", err)
	}
	if err := catalog.SetReadOnlyDefault(ctx, own, true); err != nil {
		t.Error(err)
	}
}
