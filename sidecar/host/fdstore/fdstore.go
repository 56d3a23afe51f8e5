// Package fdstore keeps ports open while the process is restarted. systemd holds a copy of each
// listening socket and gives it to the next process (FileDescriptorStoreMax= in the unit; see
// sd_notify(3) and sd_listen_fds(3)). Clients that connect meanwhile wait in the socket's queue
// instead of being refused. Without systemd the ports are ordinary ones.
//
// A port that is open while no process accepts on it is worse than a closed one: clients wait
// there instead of trying their next host. So systemd holds a port only from Listen to the start
// of the next process, and Forget closes a port in every process that has a copy.
package fdstore

import (
	"net"
	"os"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// firstPassed is the first file descriptor that systemd passes.
const firstPassed = 3

// ports are this process's copies of the sockets that it shares with systemd, by name.
var ports = struct {
	sync.Mutex
	inherited map[string]int // passed by systemd, and not yet taken by Listen
	stored    map[string]int // given to systemd
}{inherited: map[string]int{}, stored: map[string]int{}}

// inherit takes over the ports that systemd has passed, once, and has systemd drop its copies:
// if this process dies before it listens, they close. The caller holds ports.
var inherit = sync.OnceFunc(func() {
	if os.Getenv("LISTEN_PID") != strconv.Itoa(os.Getpid()) {
		return // meant for a process that has started this one
	}
	for i, name := range strings.Split(os.Getenv("LISTEN_FDNAMES"), ":") {
		fd := firstPassed + i
		if listens, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_ACCEPTCONN); err != nil || listens == 0 {
			continue
		}
		unix.CloseOnExec(fd)
		drop(ports.inherited, name)
		ports.inherited[name] = fd
		remove(name)
	}
	for _, variable := range []string{"LISTEN_PID", "LISTEN_FDS", "LISTEN_FDNAMES"} {
		_ = os.Unsetenv(variable) // fails only for an invalid name
	}
})

// Inherit takes over the ports of the process before, and closes those that Listen has not
// asked for after the given time.
func Inherit(within time.Duration) {
	ports.Lock()
	defer ports.Unlock()
	inherit()
	time.AfterFunc(within, func() {
		ports.Lock()
		defer ports.Unlock()
		for name := range ports.inherited {
			drop(ports.inherited, name)
		}
	})
}

// Listen opens a TCP port, or goes on with the one that the process before had under this name
// and at this address.
func Listen(name, address string) (net.Listener, error) {
	ports.Lock()
	defer ports.Unlock()
	inherit()
	l := takeInherited(name, address)
	if l == nil {
		forget(name)
		var err error
		if l, err = net.Listen("tcp", address); err != nil {
			return nil, err
		}
	}
	keep(name, l)
	return l, nil
}

// Forget makes a port that is shared with systemd refuse clients, also those in its queue.
func Forget(name string) {
	ports.Lock()
	defer ports.Unlock()
	inherit()
	forget(name)
}

func forget(name string) {
	if _, ok := ports.stored[name]; ok {
		remove(name)
	}
	drop(ports.stored, name)
	drop(ports.inherited, name)
}

// drop closes a port. Shutting a listening socket down affects all its copies, so the address is
// free at once, however late systemd reads its messages.
func drop(from map[string]int, name string) {
	if fd, ok := from[name]; ok {
		_ = unix.Shutdown(fd, unix.SHUT_RDWR)
		_ = unix.Close(fd)
		delete(from, name)
	}
}

// remove has systemd close its copy of a port.
func remove(name string) { notify("FDSTOREREMOVE=1\nFDNAME="+name, nil) }

// keep gives systemd a copy of a port.
func keep(name string, l net.Listener) {
	has, ok := l.(syscall.Conn)
	if !ok || os.Getenv("NOTIFY_SOCKET") == "" {
		return
	}
	raw, err := has.SyscallConn()
	if err != nil {
		return
	}
	_ = raw.Control(func(fd uintptr) {
		if own, err := unix.FcntlInt(fd, unix.F_DUPFD_CLOEXEC, 0); err == nil {
			ports.stored[name] = own
			notify("FDSTORE=1\nFDNAME="+name, unix.UnixRights(own))
		}
	})
}

// notify sends systemd a message. If that fails, the port is an ordinary one.
func notify(message string, rights []byte) {
	at := os.Getenv("NOTIFY_SOCKET")
	if at == "" {
		return
	}
	conn, err := unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return
	}
	defer unix.Close(conn)
	_ = unix.Sendmsg(conn, []byte(message), rights, &unix.SockaddrUnix{Name: at}, 0)
}

// takeInherited returns the port that systemd has passed under a name, if it is at the
// address; otherwise nil.
func takeInherited(name, address string) net.Listener {
	fd, ok := ports.inherited[name]
	if !ok {
		return nil
	}
	own, err := unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return nil
	}
	f := os.NewFile(uintptr(own), name)
	defer f.Close()
	l, err := net.FileListener(f)
	if err != nil {
		return nil
	}
	if !isAt(l.Addr(), address) {
		l.Close()
		return nil
	}
	_ = unix.Close(fd)
	delete(ports.inherited, name)
	return l
}

// isAt reports whether a port is the one that net.Listen would open for an address.
func isAt(have net.Addr, address string) bool {
	is, ok := have.(*net.TCPAddr)
	if !ok {
		return false
	}
	want, err := net.ResolveTCPAddr("tcp", address)
	if err != nil || is.Port != want.Port {
		return false
	}
	anywhere := len(want.IP) == 0 || want.IP.IsUnspecified()
	return is.IP.Equal(want.IP) || is.IP.IsUnspecified() && anywhere
}
