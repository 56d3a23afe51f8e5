package socket

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"testing"
	"time"
)

// pairs runs f with all kinds of connections.
func pairs(t *testing.T, f func(t *testing.T, one, other net.Conn)) {
	for _, network := range []string{"tcp", "unix"} {
		t.Run(network, func(t *testing.T) {
			one, other := connected(t, network)
			if one = Quick(one); one.(*quick) == nil {
				t.Fatal("the connection has no socket")
			}
			f(t, one, Quick(other))
		})
	}
}

// connected returns both ends of a connection.
func connected(t *testing.T, network string) (one, other net.Conn) {
	t.Helper()
	address := "127.0.0.1:0"
	if network == "unix" {
		address = filepath.Join(t.TempDir(), "s")
	}
	l, err := net.Listen(network, address)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if one, err = net.Dial(network, l.Addr().String()); err != nil {
		t.Fatal(err)
	}
	if other, err = l.Accept(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { one.Close(); other.Close() })
	return one, other
}

// Much in both directions at once, in pieces of all sizes, arrives as it was sent. Neither
// buffer of the sockets holds it all, so both ends have to wait for each other.
func TestBothWays(t *testing.T) {
	const size = 20 << 20
	pairs(t, func(t *testing.T, one, other net.Conn) {
		var all sync.WaitGroup
		for i, way := range [][2]net.Conn{{one, other}, {other, one}} {
			sent := make([]byte, size)
			pieces := rand.New(rand.NewPCG(uint64(i), 0))
			for i := range sent {
				sent[i] = byte(pieces.Uint32())
			}
			all.Go(func() {
				for rest := sent; len(rest) > 0; {
					n := min(len(rest), 1+pieces.IntN(4*atOnceMax))
					if is, err := way[0].Write(rest[:n]); is != n || err != nil {
						t.Errorf("wrote %d of %d bytes: %v", is, n, err)
						return
					}
					rest = rest[n:]
				}
				if err := way[0].(interface{ CloseWrite() error }).CloseWrite(); err != nil {
					t.Error(err)
				}
			})
			all.Go(func() {
				got, err := io.ReadAll(way[1])
				if err != nil || !bytes.Equal(got, sent) {
					t.Errorf("read %d bytes, other than were sent: %v", len(got), err)
				}
			})
		}
		all.Wait()
	})
}

func TestDeadlines(t *testing.T) {
	pairs(t, func(t *testing.T, one, other net.Conn) {
		_ = one.SetDeadline(time.Now().Add(10 * time.Millisecond))
		if n, err := one.Read(make([]byte, 1)); n != 0 || !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("read %d, %v", n, err)
		}
		var n int
		var err error
		for err == nil { // until nothing fits any more
			n, err = one.Write(make([]byte, 1<<20))
		}
		if n == 1<<20 || !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("wrote %d, %v", n, err)
		}
		_ = one.SetDeadline(time.Time{})
		if _, err := other.Write([]byte{1}); err != nil {
			t.Fatal(err)
		}
		if n, err := one.Read(make([]byte, 2)); n != 1 || err != nil {
			t.Errorf("after the deadline: read %d, %v", n, err)
		}
	})
}

func TestClosed(t *testing.T) {
	pairs(t, func(t *testing.T, one, other net.Conn) {
		time.AfterFunc(10*time.Millisecond, func() { one.Close() })
		if n, err := one.Read(make([]byte, 1)); n != 0 || !errors.Is(err, net.ErrClosed) {
			t.Errorf("read %d, %v on a connection closed here", n, err)
		}
		if n, err := one.Write(make([]byte, 1)); n != 0 || !errors.Is(err, net.ErrClosed) {
			t.Errorf("wrote %d, %v on a connection closed here", n, err)
		}
		if n, err := other.Read(make([]byte, 1)); n != 0 || err != io.EOF {
			t.Errorf("read %d, %v from a connection closed at the other end", n, err)
		}
		var err error
		for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); { // the first one may still find room
			if _, err = other.Write(make([]byte, 1)); err != nil {
				break
			}
			time.Sleep(time.Millisecond)
		}
		if !errors.Is(err, syscall.EPIPE) && !errors.Is(err, syscall.ECONNRESET) {
			t.Errorf("wrote to a connection closed at the other end: %v", err)
		}
	})
}

// No read or write allocates memory.
func TestNoAllocations(t *testing.T) {
	pairs(t, func(t *testing.T, one, other net.Conn) {
		b := make([]byte, 100)
		if n := testing.AllocsPerRun(1000, func() {
			_, _ = one.Write(b)
			_, _ = io.ReadFull(other, b)
		}); n != 0 {
			t.Errorf("%v allocations", n)
		}
	})
}

// What has no socket stays as it is.
func TestPipe(t *testing.T) {
	one, other := net.Pipe()
	defer one.Close()
	defer other.Close()
	if Quick(one) != one {
		t.Error("a pipe was wrapped")
	}
}
