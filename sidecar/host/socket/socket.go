// Package socket reads and writes connections with fewer wake-ups.
//
// Before a system call Go's runtime prepares for one that blocks: it wakes the thread that
// would give the processor to other goroutines. A process that gets one small message after
// another does this for nearly every message, and it takes a third of the time that it needs
// to pass the message on. Sockets never block, so the calls here skip that.
package socket

import (
	"io"
	"net"
	"os"
	"sync"
	"syscall"
	"unsafe"
)

// atOnceMax bounds the bytes of one system call, during which other goroutines may have to
// wait for the processor.
const atOnceMax = 32 << 10

// Quick returns a connection that does what conn does, or conn itself if it has no socket.
func Quick(conn net.Conn) net.Conn {
	s, ok := conn.(syscall.Conn)
	if !ok {
		return conn
	}
	raw, err := s.SyscallConn()
	if err != nil {
		return conn
	}
	c := &quick{Conn: conn}
	c.in.until, c.in.call = raw.Read, c.in.read
	c.out.until, c.out.call = raw.Write, c.out.write
	return c
}

type quick struct {
	net.Conn
	in, out direction
}

// direction is one Read or Write. It belongs to the connection, so that none allocates.
type direction struct {
	until func(call func(fd uintptr) (done bool)) error // calls it whenever the socket is ready
	call  func(fd uintptr) (done bool)

	mu    sync.Mutex
	bytes []byte // to fill, or still to be written
	n     int    // done
	errno syscall.Errno
}

// read returns false when there is nothing to read yet.
func (d *direction) read(fd uintptr) bool {
	d.n, d.errno = read(fd, d.bytes)
	return d.errno != syscall.EAGAIN
}

// write returns false when the other end has to read first.
func (d *direction) write(fd uintptr) bool {
	n, errno := write(fd, d.bytes)
	d.n, d.bytes, d.errno = d.n+n, d.bytes[n:], errno
	return errno != syscall.EAGAIN
}

// read reads what a socket has; EAGAIN: nothing yet.
func read(fd uintptr, b []byte) (int, syscall.Errno) {
	for {
		n, _, errno := syscall.RawSyscall(syscall.SYS_READ, fd, uintptr(unsafe.Pointer(&b[0])), uintptr(min(len(b), atOnceMax)))
		switch errno {
		case syscall.EINTR:
		case 0:
			return int(n), 0
		default:
			return 0, errno
		}
	}
}

// write writes what a socket has room for; EAGAIN: that was not all.
func write(fd uintptr, b []byte) (done int, _ syscall.Errno) {
	for done < len(b) {
		n, _, errno := syscall.RawSyscall(syscall.SYS_WRITE, fd, uintptr(unsafe.Pointer(&b[done])), uintptr(min(len(b)-done, atOnceMax)))
		switch errno {
		case syscall.EINTR:
		case 0:
			done += int(n)
		default:
			return done, errno
		}
	}
	return done, 0
}

func (c *quick) run(name string, d *direction, b []byte) (int, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.bytes, d.n, d.errno = b, 0, 0
	err := d.until(d.call)
	d.bytes = nil
	if err == nil && d.errno != 0 {
		err = &net.OpError{Op: name, Net: c.LocalAddr().Network(), Source: c.LocalAddr(), Addr: c.RemoteAddr(), Err: os.NewSyscallError(name, d.errno)}
	}
	return d.n, err
}

// Read implements net.Conn.
func (c *quick) Read(b []byte) (int, error) {
	if len(b) == 0 {
		return 0, nil
	}
	n, err := c.run("read", &c.in, b)
	if n == 0 && err == nil {
		err = io.EOF
	}
	return n, err
}

// Write implements net.Conn.
func (c *quick) Write(b []byte) (int, error) { return c.run("write", &c.out, b) }

// CloseWrite says that nothing more will be written.
func (c *quick) CloseWrite() error {
	if h, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return h.CloseWrite()
	}
	return syscall.ENOTSUP
}

// Quiet reports whether a connection is open and there is nothing to read. If it is not quiet, what
// there was to read may be lost.
func Quiet(conn net.Conn) bool {
	if q, ok := conn.(*quick); ok {
		conn = q.Conn
	}
	s, ok := conn.(syscall.Conn)
	if !ok {
		return false
	}
	raw, err := s.SyscallConn()
	if err != nil {
		return false
	}
	var errno syscall.Errno
	err = raw.Control(func(fd uintptr) { _, errno = read(fd, make([]byte, 1)) })
	return err == nil && errno == syscall.EAGAIN
}
