package main

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"time"

	"quorate/deploy/sandbox/ports"
)

// copyBytes is the role of a process that copies bytes between clients and a server, and does
// nothing else: see runCopy.
const copyBytes = "copy"

// copies measures reads through the gateway beside such a process, which is also in Go, and
// PgBouncer. It shows how much of the gateway's cost is what it does with the bytes.
func (b *bench) copies(ctx context.Context) error {
	w, err := b.startWays(ctx)
	if err != nil {
		return err
	}
	defer w.stop()
	port, err := ports.Free()
	if err != nil {
		return err
	}
	server := net.JoinHostPort(w.socket, w.port)
	if filepath.IsAbs(w.socket) {
		server = filepath.Join(w.socket, ".s.PGSQL."+w.port)
	}
	address := "127.0.0.1:" + strconv.Itoa(port)
	program, err := os.Executable()
	if err != nil {
		return err
	}
	spawn := newChildren()
	defer spawn.close()
	cmd := exec.Command(program, copyBytes, address, server)
	cmd.Stderr = os.Stderr
	if err := spawn.start(cmd); err != nil {
		return err
	}
	defer func() {
		_ = cmd.Process.Kill() // an error: it has ended
		_ = cmd.Wait()
	}()
	through := w.at(address, "")
	if err := await(ctx, 10*time.Second, "the copying process to answer", func() error { return exec1(ctx, through, "SELECT 1") }); err != nil {
		return err
	}
	w.all = append(w.all, way{"copy", through})
	return b.compareWays(ctx, w, wayLoad{"gateway_select", selects, []int{1, 8, many}, throughBouncer, "", len(w.all) - 1})
}

// runCopy copies between those who connect to an address and a server, until it is killed.
func runCopy(ctx context.Context, address, server string) error {
	l, err := net.Listen("tcp", address)
	if err != nil {
		return err
	}
	network := "tcp"
	if filepath.IsAbs(server) {
		network = "unix"
	}
	for {
		client, err := l.Accept()
		if err != nil {
			return err
		}
		to, err := new(net.Dialer).DialContext(ctx, network, server)
		if err != nil {
			return fmt.Errorf("reach the server: %w", err)
		}
		go copyWay(to, client)
		go copyWay(client, to)
	}
}

// copyWay does without io.Copy, which has the kernel move the bytes through a pipe. That takes
// more calls for short messages.
func copyWay(to, from net.Conn) {
	defer to.Close()
	buf := make([]byte, 2<<10) // like the gateway's
	for {
		n, err := from.Read(buf)
		if _, failed := to.Write(buf[:n]); err != nil || failed != nil {
			return
		}
	}
}
