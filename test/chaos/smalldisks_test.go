package chaos

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"quorate/deploy/sandbox"
	"quorate/test/skip"
)

// With the feature small-disks, a region's log, its data_dir and its server each have a file system of their own.
const (
	logDiskBytes = 64 << 20
	// Of the other two, only what is used takes memory.
	otherDiskBytes = 64 << 30
)

// mountMemory mounts a tmpfs until the test ends.
func mountMemory(t *testing.T, dir string, bytes int64) {
	t.Helper()
	if os.Getuid() != 0 {
		skip.Because(t, skip.NoRoot, "only root can mount a small disk")
	}
	if err := errors.Join(os.MkdirAll(dir, 0o755), unix.Mount("tmpfs", dir, "tmpfs", 0, fmt.Sprint("mode=755,size=", bytes))); err != nil {
		t.Fatalf("mount %s: %v", dir, err)
	}
	unmountAtEnd(t, dir)
}

// mountLogDisks gives a small disk to the log of each region that has no disk yet, and returns the logs' directories.
func mountLogDisks(t *testing.T, regions int, settings map[string]string) map[string]string {
	dirs, top := map[string]string{}, t.TempDir()
	for n := 1; n <= regions; n++ {
		if region := fmt.Sprint("r", n); settings[region+":log.dir"] == "" {
			mountMemory(t, filepath.Join(top, region), logDiskBytes)
			dirs[region] = filepath.Join(top, region, "log")
			settings[region+":log.dir"] = dirs[region]
		}
	}
	return dirs
}

// moveToOwnDisks mounts a disk over the directory of each sidecar and each server, with the same files.
func (r *run) moveToOwnDisks(t *testing.T) {
	t.Helper()
	regions := r.databases(t.Context())
	killAll := func() {
		for _, region := range r.Names {
			r.KillNow(region, sandbox.Both)
		}
	}
	killAll()
	for _, region := range regions {
		for _, dir := range region.DataDirs {
			if err := os.Rename(dir, dir+".before"); err != nil {
				t.Fatal(err)
			}
			mountMemory(t, dir, otherDiskBytes)
			if out, err := exec.Command("cp", "-a", dir+".before/.", dir).CombinedOutput(); err != nil {
				t.Fatalf("copy %s: %v\n%s", dir, err, out)
			}
			if err := os.RemoveAll(dir + ".before"); err != nil {
				t.Fatal(err)
			}
		}
	}
	t.Cleanup(killAll) // while the sandbox can find their processes by these directories
	r.Do("start all regions on their disks", r.mendAll)
}

// takeOwnDisks ends a region, and leaves it ordinary empty directories, which a wipe can remove.
func (r *run) takeOwnDisks(ctx context.Context, region string) error {
	err := r.Kill(ctx, region, sandbox.Both)
	for _, dir := range r.Region(region).DataDirs {
		if isMountPoint(dir) {
			err = errors.Join(err, unix.Unmount(dir, unix.MNT_DETACH))
		}
	}
	return err
}

func isMountPoint(dir string) bool {
	var own, outer unix.Stat_t
	return unix.Stat(dir, &own) == nil && unix.Stat(filepath.Dir(dir), &outer) == nil && own.Dev != outer.Dev
}

// diskOfLog returns the mount point of a region's log.
func diskOfLog(r *run, region string) (string, error) {
	if dir := r.logDirs[region]; dir != "" {
		return filepath.Dir(dir), nil
	}
	return "", fmt.Errorf("the log of %s is on one of the disks that fail", region)
}

// diskOfDir is diskOfLog for one of sandbox.RegionStatus.DataDirs.
func diskOfDir(owner string) func(*run, string) (string, error) {
	return func(r *run, region string) (string, error) { return r.Region(region).DataDirs[owner], nil }
}

// fillDisks has another program fill one disk of a region. Every second time it is a follower's, all followers are hit.
func fillDisks(diskOf func(*run, string) (string, error)) injection {
	return func(ctx context.Context, r *run, f fault) (func(context.Context) error, error) {
		regions := []string{r.regionOf(ctx, f)}
		if f.role == follower && f.n/7%2 == 0 {
			regions = r.Others(r.regionOf(ctx, fault{role: leader, n: f.n}))
		}
		var ends []func() error
		var errs []error
		var filled []string
		for _, region := range regions {
			disk, err := diskOf(r, region)
			if err == nil {
				var end func() error
				if end, err = fill(disk); err == nil {
					r.copies.expect(region, diskFilled)
					ends, filled = append(ends, end), append(filled, region)
				}
			}
			errs = append(errs, err)
		}
		if filled == nil {
			return nil, errors.Join(errs...)
		}
		r.note("%s: %v", f.kind, filled)
		return func(ctx context.Context) (err error) {
			for _, end := range ends {
				err = errors.Join(err, end())
			}
			for _, region := range filled { // a server ends when its WAL has no room
				err = errors.Join(err, r.StartRegion(ctx, region))
			}
			return err
		}, nil
	}
}

// fill takes all room of a tmpfs, and all that is given back there, until end is called.
func fill(disk string) (end func() error, err error) {
	var st unix.Statfs_t
	if err := unix.Statfs(disk, &st); err != nil || st.Type != unix.TMPFS_MAGIC || !isMountPoint(disk) {
		return nil, fmt.Errorf("%s is no disk of its own, as after a wipe, and must not be filled: %v", disk, err)
	}
	ballast, err := os.OpenFile(filepath.Join(disk, "of-another-program"), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return nil, err // it is full already
	}
	resize := func(bytes int64) error {
		return unix.Mount("tmpfs", disk, "tmpfs", unix.MS_REMOUNT, fmt.Sprint("size=", bytes))
	}
	size, used := int64(st.Blocks)*st.Bsize, int64(st.Blocks-st.Bfree)*st.Bsize
	giveBack := func() error { return errors.Join(ballast.Close(), os.Remove(ballast.Name()), resize(size)) }
	takeAll := func() (err error) {
		for block := make([]byte, 256<<10); err == nil; {
			_, err = ballast.Write(block)
		}
		if errors.Is(err, unix.ENOSPC) {
			return nil
		}
		return err
	}
	// A large disk shrinks first, so that the ballast takes little memory.
	if err = resize(min(size, used+logDiskBytes)); err == nil {
		err = takeAll()
	}
	if err != nil {
		return nil, errors.Join(err, giveBack())
	}
	ctx, cancel := context.WithCancel(context.Background())
	var filling sync.WaitGroup
	filling.Go(func() {
		for ; err == nil && ctx.Err() == nil; sleep(ctx, 200*time.Millisecond) {
			err = takeAll()
		}
	})
	return func() error {
		cancel()
		filling.Wait()
		return errors.Join(err, giveBack())
	}, nil
}

// spaceKinds are the faults of the feature small-disks.
var spaceKinds = slices.Concat(fillKinds, growthKinds)

// fillKinds are those in which another program fills a disk.
var fillKinds = []kind{
	{"space: the log's disk is filled", 4, []role{leader, follower}, fillDisks(diskOfLog)},
	{"space: data_dir is filled", 4, []role{leader, follower}, fillDisks(diskOfDir("sidecar"))},
	{"space: the server's disk is filled", 4, []role{leader, follower}, fillDisks(diskOfDir("postgres"))},
}
