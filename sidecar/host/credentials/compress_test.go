package credentials

import (
	"bytes"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"testing"
	"time"

	"github.com/klauspost/compress/zstd"
	"google.golang.org/grpc/credentials"
)

// TestCompressionHoldsNothingBack: the other end can read each write at once, and gets
// exactly what was written.
func TestCompressionHoldsNothingBack(t *testing.T) {
	near, far := net.Pipe()
	sent := &counting{Conn: near}
	to, err := zstd.NewWriter(sent, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithEncoderConcurrency(1), zstd.WithWindowSize(compressWindow),
		zstd.WithLowerEncoderMem(true), zstd.WithEncoderCRC(false))
	if err != nil {
		t.Fatal(err)
	}
	c := &compressor{Conn: sent, to: to}
	d, err := newDecompressor(far)
	if err != nil {
		t.Fatal(err)
	}
	random := rand.New(rand.NewPCG(1, 2))
	var plain int
	for i := range 400 {
		b := fmt.Appendf(nil, "entry %d of the table public.accounts with the columns id, owner and balance: %d", i, random.Uint64())
		if i%50 == 0 { // larger than a block
			noise := make([]byte, 300<<10)
			for j := range noise {
				noise[j] = byte(random.Uint32())
			}
			b = append(b, noise...)
		} else {
			plain += len(b)
		}
		before := sent.bytes
		wrote := make(chan error, 1)
		go func() {
			_, err := c.Write(b)
			wrote <- err
		}()
		got := make([]byte, len(b))
		_ = far.SetReadDeadline(time.Now().Add(time.Minute))
		if _, err := io.ReadFull(d, got); err != nil || !bytes.Equal(got, b) {
			t.Fatalf("write %d of %d bytes arrived changed: %v", i, len(b), err)
		}
		if err := <-wrote; err != nil {
			t.Fatal(err)
		}
		if i%50 == 0 {
			sent.bytes = before
		}
	}
	if sent.bytes*2 > plain {
		t.Errorf("%d bytes became %d", plain, sent.bytes)
	}
	if err := d.Close(); err != nil {
		t.Error(err)
	}
	if _, err := d.Read(make([]byte, 1)); err == nil {
		t.Error("a closed connection can be read")
	}
}

type counting struct {
	net.Conn
	bytes int
}

func (c *counting) Write(b []byte) (int, error) {
	c.bytes += len(b)
	return c.Conn.Write(b)
}

// TestCompressionIsAgreedOn: a server of an earlier version does not know it, and some
// connections are not to be compressed.
func TestCompressionIsAgreedOn(t *testing.T) {
	a := authority(t, "demo")
	server := open(t, issue(t, a, Identity{Cluster: "demo", Region: "r1"}, month))
	client := open(t, issue(t, a, Identity{Cluster: "demo", Region: "r2"}, month))
	log := slog.New(slog.DiscardHandler)
	earlier := credentials.NewTLS(server.Server(AnyRegion))
	for _, is := range []struct {
		what             string
		server           credentials.TransportCredentials
		wanted, compress bool
	}{
		{"both can", server.ServerTransport(AnyRegion, false, log), true, true},
		{"an earlier server", earlier, true, false},
		{"not wanted", server.ServerTransport(AnyRegion, false, log), false, false},
		{"a server that also takes calls without TLS", server.ServerTransport(AnyRegion, true, log), true, true},
	} {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		served := make(chan error, 1)
		go func() {
			raw, err := listener.Accept()
			if err == nil {
				defer raw.Close()
				var conn net.Conn
				if conn, _, err = is.server.ServerHandshake(raw); err == nil {
					got := make([]byte, 5)
					if _, err = io.ReadFull(conn, got); err == nil {
						_, err = conn.Write(got)
					}
				}
			}
			served <- err
		}()
		raw, err := net.Dial("tcp", listener.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		conn, _, err := client.Compressed(AnyRegion, false, func(net.Addr) bool { return is.wanted }).ClientHandshake(t.Context(), "localhost", raw)
		if err != nil {
			t.Fatalf("%s: %v", is.what, err)
		}
		if _, compresses := conn.(*compressor); compresses != is.compress {
			t.Errorf("%s: compressed: %v", is.what, compresses)
		}
		_, _ = conn.Write([]byte("hello"))
		got := make([]byte, 5)
		if _, err := io.ReadFull(conn, got); err != nil || string(got) != "hello" {
			t.Errorf("%s: answer %q, %v", is.what, got, err)
		}
		if err := <-served; err != nil {
			t.Errorf("%s: %v", is.what, err)
		}
		conn.Close()
		listener.Close()
	}
}
