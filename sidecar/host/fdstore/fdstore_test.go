package fdstore

import (
	"errors"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"quorate/test/eventually"
)

const (
	childVariable = "FDSTORE_TEST_LISTEN" // makes the test binary a server at this address
	modeVariable  = "FDSTORE_TEST_MODE"   // what it does before it listens
	portName      = "test_port"
	patience      = time.Minute
)

// TestMain lets the test binary be the server whose process is replaced: it answers one client
// with its number.
func TestMain(m *testing.M) {
	at := os.Getenv(childVariable)
	if at == "" {
		os.Exit(m.Run())
	}
	switch os.Getenv(modeVariable) {
	case "slow":
		Inherit(10 * time.Millisecond)
		time.Sleep(time.Hour)
	case "again":
		listenAndGiveUp(at)
	}
	l, err := Listen(portName, at)
	if err != nil {
		os.Exit(1)
	}
	conn, err := l.Accept()
	if err != nil {
		os.Exit(1)
	}
	_, _ = io.WriteString(conn, strconv.Itoa(os.Getpid()))
	conn.Close()
	os.Exit(0)
}

// manager is what the processes know of systemd.
type manager struct {
	t    *testing.T
	path string
	conn *net.UnixConn
}

func newManager(t *testing.T) *manager {
	path := filepath.Join(t.TempDir(), "notify")
	conn, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: path, Net: "unixgram"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return &manager{t, path, conn}
}

// receive returns the next message, and the file that came with it.
func (m *manager) receive() (string, *os.File) {
	m.t.Helper()
	_ = m.conn.SetReadDeadline(time.Now().Add(patience))
	text, rights := make([]byte, 1024), make([]byte, syscall.CmsgSpace(4))
	n, more, _, _, err := m.conn.ReadMsgUnix(text, rights)
	if err != nil {
		m.t.Fatal(err)
	}
	messages, err := syscall.ParseSocketControlMessage(rights[:more])
	if err != nil {
		m.t.Fatal(err)
	}
	if len(messages) == 0 {
		return string(text[:n]), nil
	}
	fds, err := syscall.ParseUnixRights(&messages[0])
	if err != nil {
		m.t.Fatal(err)
	}
	file := os.NewFile(uintptr(fds[0]), portName)
	m.t.Cleanup(func() { file.Close() })
	return string(text[:n]), file
}

// start runs a server, and passes it what was kept; nil: nothing.
func (m *manager) start(address string, kept *os.File) (pid int) {
	m.t.Helper()
	cmd := exec.Command("sh", "-c", `LISTEN_PID=$$ exec "$0"`, os.Args[0])
	cmd.Env = append(os.Environ(), childVariable+"="+address, "NOTIFY_SOCKET="+m.path)
	if kept != nil {
		cmd.Env = append(cmd.Env, "LISTEN_FDS=2", "LISTEN_FDNAMES=another:"+portName)
		cmd.ExtraFiles = []*os.File{os.Stderr, kept}
	}
	if err := cmd.Start(); err != nil {
		m.t.Fatal(err)
	}
	m.t.Cleanup(func() { _ = cmd.Process.Kill() })
	go func() { _ = cmd.Wait() }()
	return cmd.Process.Pid
}

func connect(t *testing.T, address string) net.Conn {
	t.Helper()
	conn, err := net.DialTimeout("tcp", address, patience)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	_ = conn.SetDeadline(time.Now().Add(patience))
	return conn
}

func answered(t *testing.T, conn net.Conn, by int) {
	t.Helper()
	if text, err := io.ReadAll(conn); err != nil || string(text) != strconv.Itoa(by) {
		t.Fatalf("answer %q, error %v; process %d should have answered", text, err, by)
	}
}

// A client that connects when no process is there gets its answer from the next one.
func TestPortOutlivesItsProcess(t *testing.T) {
	m := newManager(t)
	pid := m.start("127.0.0.1:0", nil)
	message, kept := m.receive()
	if message != "FDSTORE=1\nFDNAME="+portName || kept == nil {
		t.Fatalf("the process said %q", message)
	}
	l, err := net.FileListener(kept)
	if err != nil {
		t.Fatal(err)
	}
	address := l.Addr().String()
	l.Close() // only this copy
	answered(t, connect(t, address), pid)
	eventually.True(t, time.Minute, "the process ends", func() bool { return syscall.Kill(pid, 0) != nil })

	waiting := connect(t, address)
	answered(t, waiting, m.start(address, kept))
}

// A port that the configuration names no more is closed.
func TestPortMoves(t *testing.T) {
	m := newManager(t)
	old, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	file, err := old.(*net.TCPListener).File()
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	address := old.Addr().String()
	old.Close()

	m.start("127.0.0.1:0", file)
	if message, _ := m.receive(); message != "FDSTOREREMOVE=1\nFDNAME="+portName {
		t.Fatalf("the process said %q", message)
	}
	if message, kept := m.receive(); !strings.HasPrefix(message, "FDSTORE=1") || kept == nil {
		t.Fatalf("the process said %q", message)
	}
	file.Close() // systemd's copy
	if conn, err := net.DialTimeout("tcp", address, patience); !errors.Is(err, syscall.ECONNREFUSED) {
		if err == nil {
			conn.Close()
		}
		t.Fatalf("the old port is open: %v", err)
	}
}

func TestIsAt(t *testing.T) {
	for _, c := range []struct {
		have, want string
		same       bool
	}{
		{"127.0.0.1:7464", "127.0.0.1:7464", true},
		{"127.0.0.1:7464", "localhost:7464", true},
		{"127.0.0.1:7464", "127.0.0.1:7465", false},
		{"127.0.0.1:7464", ":7464", false},
		{"[::]:7464", ":7464", true},
		{"[::]:7464", "0.0.0.0:7464", true},
		{"[::]:7464", "10.1.0.5:7464", false},
	} {
		have, err := net.ResolveTCPAddr("tcp", c.have)
		if err != nil {
			t.Fatal(err)
		}
		if isAt(have, c.want) != c.same {
			t.Errorf("%s is at %s: %v", c.have, c.want, !c.same)
		}
	}
}

// listenAndGiveUp is a first run in the process that fails. It leaves files open under the
// numbers that systemd's descriptors had.
func listenAndGiveUp(at string) {
	l, err := Listen(portName, at)
	if err != nil {
		os.Exit(1)
	}
	l.Close()
	Forget(portName)
	for range 8 {
		if _, err := syscall.Open(os.DevNull, syscall.O_RDONLY, 0); err != nil {
			os.Exit(1)
		}
	}
}

// stored returns a listening socket as systemd holds it.
func stored(t *testing.T) (address string, file *os.File) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if file, err = l.(*net.TCPListener).File(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { file.Close() })
	return l.Addr().String(), file
}

// A process that does not get to listen lets no client wait, even if systemd keeps its copy.
func TestSlowStartRefusesClients(t *testing.T) {
	t.Setenv(modeVariable, "slow")
	m := newManager(t)
	address, file := stored(t)
	queued := connect(t, address)
	m.start(address, file)
	if message, _ := m.receive(); message != "FDSTOREREMOVE=1\nFDNAME="+portName {
		t.Fatalf("the process said %q: the port would outlive its crash", message)
	}
	if _, err := io.ReadAll(queued); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("a client in the queue got %v", err)
	}
	if _, err := net.DialTimeout("tcp", address, patience); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("a new client got %v", err)
	}
}

// A process can listen again at an address that systemd still holds a copy of.
func TestListenAgain(t *testing.T) {
	t.Setenv(modeVariable, "again")
	m := newManager(t)
	address, file := stored(t)
	pid := m.start(address, file)
	for stores := 0; stores < 2; {
		if _, kept := m.receive(); kept != nil {
			stores++
		}
	}
	answered(t, connect(t, address), pid)
}
