// Package descriptors keeps a part of the process's file descriptors from clients, so that the sidecar can always open
// the files of its log, and its connections to the server and to other regions.
//
// The kernel hands out the lowest free number. So if clients get connections only while a number below the reserve is
// free, they cannot fill the reserve, and nobody has to count open files.
package descriptors

import (
	"fmt"

	"golang.org/x/sys/unix"
)

// The reserve is the last quarter of the limit, and at most reserveMax.
const (
	reserveShare = 4
	reserveMax   = 4096
)

// Spare returns an error unless n descriptors outside the reserve are free. It reads the limit each time, because
// prlimit can change it.
func Spare(n int) error {
	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &limit); err != nil {
		return fmt.Errorf("read the limit of open files: %w", err)
	}
	reserve := min(limit.Cur/reserveShare, reserveMax)
	for range n {
		fd, err := unix.Open("/", unix.O_PATH|unix.O_CLOEXEC, 0)
		if err != nil {
			return fmt.Errorf("open a file: %w", err)
		}
		defer unix.Close(fd)
		if uint64(fd) >= limit.Cur-reserve {
			return fmt.Errorf("the sidecar may open %d files, and keeps the last %d for its own work", limit.Cur, reserve)
		}
	}
	return nil
}
