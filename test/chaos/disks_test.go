package chaos

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"

	"quorate/deploy/sandbox"
)

// Regions whose logs lie on disks that can be made to fail.
const (
	smallDiskRegion  = "r4" // a file system of its own, small
	faultyDiskRegion = "r5" // behind a file system that fails on demand
)

// disks are where the logs of these regions lie.
type disks struct {
	small   string // mount point
	ballast string // fills it
	faulty  string // mount point
	mode    *atomic.Int32
}

// The modes of the faulty disk.
const (
	diskGood int32 = iota
	diskFailsWrites
	diskCutsWrites // half of the sectors that are written arrive, then an error
	diskFailsFlushes
)

// mountDisks mounts both until the test ends. It needs root, and /dev/fuse.
func mountDisks(t *testing.T) *disks {
	t.Helper()
	dir := t.TempDir()
	d := &disks{small: filepath.Join(dir, "small"), faulty: filepath.Join(dir, "faulty"), mode: &atomic.Int32{}}
	d.ballast = filepath.Join(d.small, "ballast")
	behind := filepath.Join(dir, "behind")
	for _, at := range []string{d.small, d.faulty, behind} {
		if err := os.Mkdir(at, 0o755); err != nil {
			t.Fatal(err)
		}
	}
	image := filepath.Join(dir, "small.ext4")
	for _, args := range [][]string{
		{"truncate", "-s", "96M", image},
		{"mkfs.ext4", "-q", "-F", image},
		{"mount", "-o", "loop", image, d.small},
	} {
		if out, err := exec.Command(args[0], args[1:]...).CombinedOutput(); err != nil {
			t.Fatalf("%v: %v\n%s", args, err, out)
		}
	}
	t.Cleanup(func() {
		if out, err := exec.Command("umount", d.small).CombinedOutput(); err != nil {
			t.Errorf("umount %s: %v\n%s", d.small, err, out)
		}
	})
	root := &faultyNode{LoopbackNode: &fs.LoopbackNode{RootData: &fs.LoopbackRoot{Path: behind}}, mode: d.mode}
	server, err := fs.Mount(d.faulty, root, &fs.Options{DirectMountStrict: true, FsName: "faulty", Name: "faulty"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := server.Unmount(); err != nil {
			t.Errorf("unmount %s: %v", d.faulty, err)
		}
	})
	return d
}

// settings put the logs there.
func (d *disks) settings(into map[string]string) {
	into[smallDiskRegion+":log.dir"] = filepath.Join(d.small, "log")
	into[faultyDiskRegion+":log.dir"] = filepath.Join(d.faulty, "log")
}

// logDir returns where a region's log lies.
func (r *run) logDir(region string) string {
	switch {
	case r.logDirs[region] != "":
		return r.logDirs[region]
	case r.disks != nil && region == smallDiskRegion:
		return filepath.Join(r.disks.small, "log")
	case r.disks != nil && region == faultyDiskRegion:
		return filepath.Join(r.disks.faulty, "log")
	}
	return filepath.Join(r.Dir, region, "quorate", "log")
}

// diskKinds are the faults of disks.
var diskKinds = []kind{
	{"disk full", 6, []role{anybody}, diskFull},
	{"log cannot be written", 4, []role{anybody}, diskFails(diskFailsWrites)},
	{"log is written short", 4, []role{anybody}, diskFails(diskCutsWrites)},
	{"log cannot be flushed", 4, []role{anybody}, diskFails(diskFailsFlushes)},
}

// diskFull leaves no room beside a region's log.
func diskFull(ctx context.Context, r *run, f fault) (func(context.Context) error, error) {
	if f.n%2 == 0 { // let it be the leader's
		_ = r.handOver(ctx, r.regionOf(ctx, fault{role: leader}), smallDiskRegion)
	}
	b, err := os.OpenFile(r.disks.ballast, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return nil, err
	}
	defer b.Close()
	mend := func(context.Context) error { return os.Remove(r.disks.ballast) }
	block := make([]byte, 64<<10)
	for {
		if _, err = b.Write(block); err != nil && len(block) > 1<<10 {
			block = block[:len(block)/2]
		} else if err != nil {
			break
		}
	}
	if !errors.Is(err, syscall.ENOSPC) {
		return mend, err
	}
	return mend, nil
}

// diskFails makes the faulty disk fail. Its sidecar must be restarted, because a flush
// that failed is never repeated.
func diskFails(mode int32) injection {
	return func(ctx context.Context, r *run, f fault) (func(context.Context) error, error) {
		if f.n%2 == 0 {
			_ = r.handOver(ctx, r.regionOf(ctx, fault{role: leader}), faultyDiskRegion)
		}
		r.disks.mode.Store(mode)
		return func(ctx context.Context) error {
			r.disks.mode.Store(diskGood)
			if err := r.Kill(ctx, faultyDiskRegion, sandbox.Sidecar); err != nil {
				return fmt.Errorf("end the sidecar whose disk failed: %w", err)
			}
			return r.StartRegion(ctx, faultyDiskRegion)
		}, nil
	}
}

// faultyNode is a file or directory of the underlying file system. Its open files fail
// as mode says.
type faultyNode struct {
	*fs.LoopbackNode
	mode *atomic.Int32
}

var (
	_ fs.NodeOpener      = (*faultyNode)(nil)
	_ fs.NodeCreater     = (*faultyNode)(nil)
	_ fs.NodeWrapChilder = (*faultyNode)(nil)
)

func (n *faultyNode) WrapChild(_ context.Context, child fs.InodeEmbedder) fs.InodeEmbedder {
	return &faultyNode{LoopbackNode: child.(*fs.LoopbackNode), mode: n.mode}
}

func (n *faultyNode) Open(ctx context.Context, flags uint32) (fs.FileHandle, uint32, syscall.Errno) {
	file, fuseFlags, errno := n.LoopbackNode.Open(ctx, flags)
	return n.wrap(file), fuseFlags, errno
}

func (n *faultyNode) Create(ctx context.Context, name string, flags uint32, mode uint32, out *fuse.EntryOut) (*fs.Inode, fs.FileHandle, uint32, syscall.Errno) {
	inode, file, fuseFlags, errno := n.LoopbackNode.Create(ctx, name, flags, mode, out)
	return inode, n.wrap(file), fuseFlags, errno
}

func (n *faultyNode) wrap(file fs.FileHandle) fs.FileHandle {
	if file == nil { // it was not opened
		return nil
	}
	return &faultyFile{realFile: file.(realFile), mode: n.mode}
}

// realFile is what go-fuse's file of a real one does.
type realFile interface {
	fs.FileReader
	fs.FileWriter
	fs.FileFsyncer
	fs.FileFlusher
	fs.FileReleaser
	fs.FileGetattrer
	fs.FileSetattrer
	fs.FileAllocater
	fs.FileLseeker
}

const sectorBytes = 512

type faultyFile struct {
	realFile
	mode *atomic.Int32
	cut  atomic.Bool
}

func (f *faultyFile) Write(ctx context.Context, data []byte, off int64) (uint32, syscall.Errno) {
	switch f.mode.Load() {
	case diskFailsWrites:
		return 0, syscall.EIO
	case diskCutsWrites:
		// The log takes it that a sector is written whole or not at all.
		half := len(data) / 2 / sectorBytes * sectorBytes
		if f.cut.Swap(true) || half == 0 {
			return 0, syscall.EIO
		}
		return f.realFile.Write(ctx, data[:half], off)
	}
	return f.realFile.Write(ctx, data, off)
}

func (f *faultyFile) Fsync(ctx context.Context, flags uint32) syscall.Errno {
	if f.mode.Load() == diskFailsFlushes {
		return syscall.EIO
	}
	return f.realFile.Fsync(ctx, flags)
}
