package prover

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"quorate/replication/durable"
	"quorate/test/skip"
)

// A spare that is used gives a few blocks back. The disk is full all the same.
func TestDiskStaysFullWhenASpareIsUsed(t *testing.T) {
	skip.Unless(t, skip.Long) // It mounts a disk.
	if os.Geteuid() != 0 {
		skip.Because(t, skip.NoRoot, "it mounts a disk")
	}
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	dir := t.TempDir()
	must(unix.Mount("tmpfs", dir, "tmpfs", 0, "size=1m"))
	t.Cleanup(func() { must(unix.Unmount(dir, 0)) })
	own, other := filepath.Join(dir, "own"), filepath.Join(dir, "other")
	must(durable.WriteReserved(own, []byte("first")))
	must(keepRoom(dir, []string{own}))
	if err := os.WriteFile(other, make([]byte, 1<<20), 0o600); !errors.Is(err, unix.ENOSPC) {
		t.Fatalf("the disk is not full: %v", err)
	}
	must(durable.WriteReserved(own, []byte("second")))
	if err := keepRoom(dir, []string{own}); !errors.Is(err, unix.ENOSPC) {
		t.Errorf("on a full disk: %v", err)
	}
	must(os.Remove(other))
	must(keepRoom(dir, []string{own}))
}
