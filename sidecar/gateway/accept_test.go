package gateway

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sys/unix"

	"quorate/deploy/sandbox/ports"
	"quorate/sidecar/gateway/refusal"
	"quorate/sidecar/host/config"
	"quorate/test/eventually"
)

// listenAlone returns a gateway without a server, and its port.
func listenAlone(t *testing.T) (*Gateway, int) {
	port, err := ports.Free()
	if err != nil {
		t.Fatal(err)
	}
	cfg := config.Default()
	cfg.Listen.Postgres, cfg.Listen.PostgresRead = fmt.Sprintf("127.0.0.1:%d", port), ""
	g := New(Config{Region: &cfg, Registry: prometheus.NewRegistry(), Logger: slog.New(slog.NewTextHandler(t.Output(), nil))})
	if err := g.Listen(); err != nil {
		t.Fatal(err)
	}
	return g, port
}

// A gateway without file descriptors refuses clients instead of leaving them waiting, and serves them again
// when it has some. The limit is that of the whole process, so this test must not run in parallel.
func TestOutOfFiles(t *testing.T) {
	g, port := listenAlone(t)
	cfg := g.cfg.Region
	queued, err := net.Dial("tcp", cfg.Listen.Postgres)
	if err != nil {
		t.Fatal(err)
	}
	defer queued.Close()
	late, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer syscall.Close(late)

	var limit syscall.Rlimit
	if err := errors.Join(syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit), syscall.Setrlimit(syscall.RLIMIT_NOFILE, &syscall.Rlimit{Max: limit.Max})); err != nil {
		t.Fatal(err)
	}
	defer syscall.Setrlimit(syscall.RLIMIT_NOFILE, &limit)
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()
	running.Go(func() { _ = g.Run(ctx) })
	_ = queued.SetDeadline(time.Now().Add(time.Minute))
	if _, err := queued.Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNRESET) {
		t.Fatalf("the client that was waiting: %v", err)
	}
	if err := syscall.Connect(late, &syscall.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}, Port: port}); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("the next client: %v", err)
	}

	if err := syscall.Setrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
		t.Fatal(err)
	}
	for began := time.Now(); ; time.Sleep(10 * time.Millisecond) {
		_, err := pgconn.Connect(ctx, "postgres://me@"+cfg.Listen.Postgres+"/app?sslmode=disable&replication=true&application_name="+cfg.Postgres.ApplicationName)
		if code(err) == refusal.CodeInvalidValue { // the gateway's own answer
			break
		}
		if time.Since(began) > 30*time.Second {
			t.Fatalf("with descriptors to spare: %v", err)
		}
	}
}

// A crowd of clients is refused while the sidecar can still open files. This test must not run in parallel either.
func TestCrowdLeavesDescriptors(t *testing.T) {
	const allowed, reserve = 400, 100
	g, port := listenAlone(t)
	crowd := make([]int, allowed)
	for i := range crowd { // above the limit, so that only the gateway's ends count
		low, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
		if err == nil {
			crowd[i], err = unix.FcntlInt(uintptr(low), unix.F_DUPFD_CLOEXEC, allowed)
		}
		if err := errors.Join(err, syscall.Close(low)); err != nil {
			t.Fatal(err)
		}
		defer syscall.Close(crowd[i])
	}
	var limit syscall.Rlimit
	if err := errors.Join(syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit), syscall.Setrlimit(syscall.RLIMIT_NOFILE, &syscall.Rlimit{Cur: allowed, Max: limit.Max})); err != nil {
		t.Fatal(err)
	}
	defer syscall.Setrlimit(syscall.RLIMIT_NOFILE, &limit)
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()
	running.Go(func() { _ = g.Run(ctx) })

	for _, fd := range crowd {
		_ = syscall.Connect(fd, &syscall.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}, Port: port}) // the last ones may be refused
	}
	eventually.True(t, time.Minute, "the last client is turned away", func() bool {
		n, _ := unix.Poll([]unix.PollFd{{Fd: int32(crowd[allowed-1]), Events: unix.POLLIN}}, 0)
		return n > 0
	})
	for i := range reserve - freeFilesMin { // the gateway looks whether it has descriptors again
		f, err := os.Open(os.DevNull)
		if err != nil {
			t.Fatalf("the crowd has left %d descriptors: %v", i, err)
		}
		defer f.Close()
	}
}
