package fdstore

import (
	"errors"
	"math"
	"net"
	"syscall"

	"golang.org/x/sys/unix"
)

// Suspend makes a port of Listen refuse clients, and resets those in its queue. The port keeps its address.
// That takes no file descriptor.
func Suspend(name string, l net.Listener) {
	Forget(name)
	_ = control(l, func(fd int) error { return unix.Shutdown(fd, unix.SHUT_RD) }) // Forget may have done that
}

// Resume undoes Suspend.
func Resume(name string, l net.Listener) error {
	if err := control(l, func(fd int) error { return unix.Listen(fd, math.MaxInt32) }); err != nil { // the kernel caps the backlog
		return err
	}
	ports.Lock()
	defer ports.Unlock()
	keep(name, l)
	return nil
}

func control(l net.Listener, f func(fd int) error) error {
	has, ok := l.(syscall.Conn)
	if !ok {
		return errors.ErrUnsupported
	}
	raw, err := has.SyscallConn()
	if err != nil {
		return err
	}
	var failed error
	err = raw.Control(func(fd uintptr) { failed = f(int(fd)) })
	return errors.Join(err, failed)
}
