package postgrestest

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"quorate/deploy/sandbox/postgres"
	"quorate/replication/pgversion"
	"quorate/test/skip"
)

// WornVariable has the tests run on worn servers, see postgres.Wear. Any value but the empty one does that. The value and
// a test's name choose when the counters wrap, so the same value repeats a run.
const WornVariable = "QUORATE_WORN"

// These let the counters wrap before most of their users have finished.
var (
	ofOneTest   = postgres.Wear{Transactions: 100, OIDs: 100}
	ofManyTests = postgres.Wear{Transactions: 4000, OIDs: 8000}
	ofCluster   = postgres.Wear{Transactions: 2000, OIDs: 4000, Latin1: true}
)

// wear returns nil if servers are to be new.
func wear(test string, w postgres.Wear) *postgres.Wear {
	seed := os.Getenv(WornVariable)
	if seed == "" {
		return nil
	}
	w.Seed = seed + " " + test
	return &w
}

// WearOfCluster returns how old the servers of a test's cluster are; nil: they are new.
// With always they are worn, whatever WornVariable says.
func WearOfCluster(t testing.TB, always bool) *postgres.Wear {
	if w := wear(t.Name(), ofCluster); w != nil || !always {
		return w
	}
	skipOtherVersions(t)
	w := ofCluster
	w.Seed = t.Name()
	return &w
}

// StartWorn is Start for a test that needs a worn server, whatever WornVariable says.
func StartWorn(t testing.TB, w postgres.Wear, settings map[string]string) *postgres.Server {
	t.Helper()
	SkipIfShort(t)
	skipOtherVersions(t)
	return startUntilEnd(t, &postgres.Server{Settings: settings, Wear: &w}, InMemory(), nil)
}

// OnDisk is no directory of the test's, because user postgres may be unable to enter the parents of those.
const OnDisk = "/tmp"

// InMemory returns the directory for servers whose disks do not matter. They still call fsync, and survive kill -9 as
// on a disk.
func InMemory() string {
	const directory, roomBytes = "/dev/shm", 8 << 30
	var fs syscall.Statfs_t
	if syscall.Statfs(directory, &fs) != nil || fs.Bavail*uint64(fs.Bsize) < roomBytes {
		return OnDisk
	}
	return directory
}

// skipOtherVersions skips a test that needs a worn server, except on the oldest version. The programs that the tests
// fetch for the others need not have translations.
func skipOtherVersions(t testing.TB) {
	t.Helper()
	bin, err := postgres.BinDir()
	if err != nil {
		t.Fatal(err)
	}
	version, err := exec.Command(filepath.Join(bin, "postgres"), "--version").Output()
	if err != nil {
		t.Fatal(err)
	}
	if !strings.Contains(string(version), fmt.Sprintf("(PostgreSQL) %d.", pgversion.Oldest)) {
		skip.Because(t, skip.OtherVersion, "worn servers are of version %d", pgversion.Oldest)
	}
}

// SetNextOID restarts a server with another value of that counter. It must have no replication slot.
func SetNextOID(t testing.TB, s *postgres.Server, oid uint32) {
	t.Helper()
	err := s.Stop(t.Context(), syscall.SIGINT)
	if err == nil {
		err = s.Run(t.Context(), "pg_resetwal", "-o", fmt.Sprint(oid), "-D", s.DataDir())
	}
	if err == nil {
		_, err = s.Start(t.Context())
	}
	if err != nil {
		t.Fatal(err)
	}
}
