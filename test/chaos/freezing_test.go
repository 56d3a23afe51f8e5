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

	"quorate/test/skip"
)

// The requests of ioctl(2) that fsfreeze makes.
const (
	freezeRequest = 0xC0045877
	thawRequest   = 0xC0045878
)

// volume is a file system on a loop device. While it is frozen every write waits, as on a cloud volume that hangs.
type volume struct{ root *os.File }

// moveToVolume mounts a new file system over a directory that no process uses, with the same files, until the test ends.
func moveToVolume(t *testing.T, dir string) *volume {
	t.Helper()
	image := dir + ".ext4"
	if out, err := exec.Command("mkfs.ext4", "-q", "-F", "-E", "lazy_journal_init=1", image, "1G").CombinedOutput(); err != nil {
		t.Fatalf("mkfs.ext4: %v\n%s", err, out)
	}
	if err := errors.Join(os.Rename(dir, dir+".before"), os.Mkdir(dir, 0o700)); err != nil {
		t.Fatal(err)
	}
	if out, err := exec.Command("mount", "-o", "loop,noinit_itable", image, dir).CombinedOutput(); err != nil {
		skip.Because(t, skip.NoKernelOption, "mount a loop device: %v: %s", err, out)
	}
	unmountAtEnd(t, dir, image)
	if out, err := exec.Command("cp", "-a", dir+".before/.", dir).CombinedOutput(); err != nil {
		t.Fatalf("copy %s: %v\n%s", dir, err, out)
	}
	if err := errors.Join(os.Remove(filepath.Join(dir, "lost+found")), os.RemoveAll(dir+".before")); err != nil {
		t.Fatal(err)
	}
	root, err := os.Open(dir)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { root.Close() })
	var own, outer unix.Stat_t
	if err := errors.Join(unix.Fstat(int(root.Fd()), &own), unix.Stat(filepath.Dir(dir), &outer)); err != nil || own.Dev == outer.Dev {
		t.Fatalf("%s is no file system of its own, and must not be frozen: %v", dir, err)
	}
	return &volume{root}
}

// unmountAtEnd leaves it to a process of its own to thaw and unmount a directory, and to remove its images. That does so
// when its input ends, so that it happens even if the test is killed.
func unmountAtEnd(t *testing.T, dir string, images ...string) {
	t.Helper()
	janitor := exec.Command("sh", slices.Concat([]string{"-c", `read _; ! mountpoint -q "$0" || { fsfreeze --unfreeze "$0" 2>/dev/null; umount --lazy "$0"; } && rm -f -- "$@"`, dir}, images)...)
	janitor.SysProcAttr = &unix.SysProcAttr{Setsid: true}
	input, err := janitor.StdinPipe()
	if err == nil {
		err = janitor.Start()
	}
	if err != nil {
		t.Fatal(errors.Join(err, unix.Unmount(dir, unix.MNT_DETACH)))
	}
	t.Cleanup(func() {
		if err := errors.Join(input.Close(), janitor.Wait()); err != nil {
			t.Errorf("unmount %s: %v", dir, err)
		}
	})
}

func (v *volume) request(request uint) error {
	if err := unix.IoctlSetInt(int(v.root.Fd()), request, 0); err != nil {
		return fmt.Errorf("freeze or thaw %s: %w", v.root.Name(), err)
	}
	return nil
}

func (v *volume) freeze() (thaw func() error, err error) {
	return func() error { return v.request(thawRequest) }, v.request(freezeRequest)
}

// slowDown makes every write take up to a period: the writes that wait get through, and the next ones wait again.
func (v *volume) slowDown(period time.Duration) (end func() error, err error) {
	if err := v.request(freezeRequest); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(context.Background())
	var slowing sync.WaitGroup
	var failed error
	slowing.Go(func() {
		for {
			sleep(ctx, period)
			if failed = v.request(thawRequest); failed != nil || ctx.Err() != nil {
				return
			}
			time.Sleep(time.Millisecond)
			if failed = v.request(freezeRequest); failed != nil {
				return
			}
		}
	})
	return func() error {
		cancel()
		slowing.Wait()
		return failed
	}, nil
}
