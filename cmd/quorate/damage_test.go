package main

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

// A sidecar with a damaged log refuses clients at a port that systemd has kept open for it.
func TestDamagedLogRefusesClients(t *testing.T) {
	server := postgrestest.Start(t, map[string]string{"wal_level": "logical"})
	postgrestest.Exec(t, postgrestest.Connect(t, server, "postgres"), "CREATE DATABASE app")
	s := startSidecar(t, server.DSN("app"))
	s.await("/leader")
	for i := range 20 {
		postgrestest.Exec(t, postgrestest.Connect(t, server, "app"), fmt.Sprintf("CREATE TABLE t%d (id int PRIMARY KEY)", i))
	}
	s.end(syscall.SIGTERM)
	dir := filepath.Dir(s.log)
	segment, err := os.OpenFile(filepath.Join(dir, "data/log/0000000000000001.log"), os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	_, err = segment.WriteAt([]byte("not what was written to the log"), 100)
	if err := errors.Join(err, segment.Close()); err != nil {
		t.Fatal(err)
	}

	port, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer port.Close()
	stored, err := port.(*net.TCPListener).File()
	if err != nil {
		t.Fatal(err)
	}
	defer stored.Close()
	s.cmd = exec.Command("sh", "-c", `LISTEN_PID=$$ exec "$0" run --config "$1"`, os.Args[0], filepath.Join(dir, "region.yaml"))
	s.cmd.Env = append(os.Environ(), asProgram+"=1", "LISTEN_FDS=1", "LISTEN_FDNAMES=listen.postgres")
	s.cmd.ExtraFiles = []*os.File{stored}
	if err := s.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	s.await("/healthz")
	if _, err := net.DialTimeout("tcp", port.Addr().String(), time.Minute); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("a client got %v", err)
	}
	if response, err := http.Get("http://" + s.admin + "/readyz"); err != nil {
		t.Error(err)
	} else if text, _ := io.ReadAll(response.Body); response.Body.Close() != nil || !bytes.Contains(text, []byte("log damaged")) {
		t.Errorf("/readyz: %s", text)
	}
}
