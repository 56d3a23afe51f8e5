package main

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// withDelayedFlushes is the first argument with which this program becomes a sidecar whose flushes a flushDelayer holds.
const withDelayedFlushes = "with-delayed-flushes"

// flushDelayer makes the disk of one sidecar's log slow, in any build of it. Go makes its system calls without a library
// that could be replaced, so a seccomp filter hands each fdatasync to this process: see seccomp_unotify(2). The sidecar's
// thread sleeps in the system call meanwhile, and then the real flush follows. It needs Linux 5.19.
type flushDelayer struct {
	program  string // starts a sidecar, as quorate does
	sidecars *net.UnixListener
	ended    chan error

	mu      sync.Mutex
	delay   time.Duration
	flushes int           // since delay was set
	held    time.Duration // those flushes together
}

// newFlushDelayer writes its files into dir. It delays the sidecar whose configuration lies in regionDir.
func newFlushDelayer(dir, quorate, regionDir string) (*flushDelayer, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	d := &flushDelayer{program: filepath.Join(dir, "quorate"), ended: make(chan error, 1)}
	socket := filepath.Join(dir, "flushes.socket")
	quoted := func(s string) string { return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'" }
	script := fmt.Sprintf("#!/bin/sh\ncase \"$*\" in *%s/*) exec %s %s %s %s \"$@\" ;; esac\nexec %[5]s \"$@\"\n",
		quoted(regionDir), quoted(self), withDelayedFlushes, quoted(socket), quoted(quorate))
	if err := os.WriteFile(d.program, []byte(script), 0o755); err != nil {
		return nil, err
	}
	if d.sidecars, err = net.ListenUnix("unix", &net.UnixAddr{Name: socket}); err != nil {
		return nil, err
	}
	go func() { d.ended <- d.serve() }()
	return d, nil
}

// close returns when the sidecar has ended.
func (d *flushDelayer) close() error {
	d.sidecars.Close()
	if err := <-d.ended; !errors.Is(err, net.ErrClosed) {
		return fmt.Errorf("delay flushes: %w", err)
	}
	return nil
}

func (d *flushDelayer) delayBy(delay time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.delay, d.flushes, d.held = delay, 0, 0
}

// delayed returns the number of flushes since delayBy, and for how long they were held together.
func (d *flushDelayer) delayed() (flushes int, held time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.flushes, d.held
}

// serve holds the flushes of one start of the sidecar after the other.
func (d *flushDelayer) serve() error {
	for {
		conn, err := d.sidecars.AcceptUnix()
		if err != nil {
			return err
		}
		filter, err := receiveDescriptor(conn)
		conn.Close()
		if err != nil {
			return err
		}
		if err := errors.Join(d.holdFlushes(filter), unix.Close(filter)); err != nil {
			return err
		}
	}
}

func receiveDescriptor(conn *net.UnixConn) (int, error) {
	control := make([]byte, unix.CmsgSpace(4))
	_, size, _, _, err := conn.ReadMsgUnix(make([]byte, 1), control)
	if err != nil {
		return 0, err
	}
	messages, err := unix.ParseSocketControlMessage(control[:size])
	if err != nil || len(messages) == 0 {
		return 0, errors.Join(errors.New("the sidecar sent no filter"), err)
	}
	descriptors, err := unix.ParseUnixRights(&messages[0])
	if err != nil {
		return 0, err
	}
	return descriptors[0], nil
}

// seccompCall and seccompAnswer are the kernel's seccomp_notif and seccomp_notif_resp.
type (
	seccompCall struct {
		id uint64
		_  [72]byte
	}
	seccompAnswer struct {
		id    uint64
		_     [12]byte
		flags uint32
	}
)

// holdFlushes returns when no process has the filter any more. A log has one flush at a time.
func (d *flushDelayer) holdFlushes(filter int) error {
	timer, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_CLOEXEC) // other sleeps would add this process's timer slack
	if err != nil {
		return err
	}
	defer unix.Close(timer)
	for {
		waiting := []unix.PollFd{{Fd: int32(filter), Events: unix.POLLIN}}
		if _, err := unix.Poll(waiting, -1); errors.Is(err, unix.EINTR) {
			continue
		} else if err != nil || waiting[0].Revents&unix.POLLIN == 0 {
			return err
		}
		// With these errors the call was interrupted and comes again, or its process has ended.
		if err := d.holdFlush(filter, timer); err != nil && !errors.Is(err, unix.ENOENT) && !errors.Is(err, unix.EINTR) {
			return err
		}
	}
}

func (d *flushDelayer) holdFlush(filter, timer int) error {
	var call seccompCall
	if err := ioctl(filter, unix.SECCOMP_IOCTL_NOTIF_RECV, unsafe.Pointer(&call)); err != nil {
		return err
	}
	began := time.Now()
	d.mu.Lock()
	delay := d.delay
	d.mu.Unlock()
	var errSleep error
	if delay > 0 {
		if errSleep = unix.TimerfdSettime(timer, 0, &unix.ItimerSpec{Value: unix.NsecToTimespec(int64(delay))}, nil); errSleep == nil {
			_, errSleep = unix.Read(timer, make([]byte, 8))
		}
	}
	d.mu.Lock()
	d.flushes, d.held = d.flushes+1, d.held+time.Since(began)
	d.mu.Unlock()
	answer := seccompAnswer{id: call.id, flags: unix.SECCOMP_USER_NOTIF_FLAG_CONTINUE}
	for {
		if err := ioctl(filter, unix.SECCOMP_IOCTL_NOTIF_SEND, unsafe.Pointer(&answer)); !errors.Is(err, unix.EINTR) {
			return errors.Join(errSleep, err)
		}
	}
}

func ioctl(fd int, request uintptr, argument unsafe.Pointer) error {
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), request, uintptr(argument)); errno != 0 {
		return errno
	}
	return nil
}

// execWithDelayedFlushes installs the filter, sends it to the flushDelayer at a socket, and replaces this program with a command.
func execWithDelayedFlushes(socket string, command []string) error {
	runtime.LockOSThread() // the command gets the filter of the thread that starts it
	const numberAt = 0     // in seccomp_data
	instructions := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, K: numberAt},
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: unix.SYS_FDATASYNC, Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_USER_NOTIF},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ALLOW},
	}
	program := unix.SockFprog{Len: uint16(len(instructions)), Filter: &instructions[0]}
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return err
	}
	// As on a disk, no signal interrupts the wait. Some kernels would otherwise also turn on mitigations that slow the sidecar.
	const flags = unix.SECCOMP_FILTER_FLAG_NEW_LISTENER | unix.SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV | unix.SECCOMP_FILTER_FLAG_SPEC_ALLOW
	filter, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, flags, uintptr(unsafe.Pointer(&program)))
	if errno != 0 {
		return fmt.Errorf("install a seccomp filter, which needs Linux 5.19: %w", errno)
	}
	conn, err := net.DialUnix("unix", nil, &net.UnixAddr{Name: socket})
	if err != nil {
		return err
	}
	if _, _, err := conn.WriteMsgUnix([]byte{0}, unix.UnixRights(int(filter)), nil); err != nil {
		return err
	}
	return unix.Exec(command[0], command, os.Environ())
}
