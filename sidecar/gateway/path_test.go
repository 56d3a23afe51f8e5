package gateway

import (
	"context"
	"io"
	"net"
	"syscall"
	"testing"
	"time"

	"quorate/sidecar/gateway/readbuffer"
	"quorate/sidecar/gateway/routing"
	"quorate/sidecar/host/socket"
	"quorate/sidecar/postgres/pgwire"
)

// BenchmarkRoundTrip sends a small statement through a session and waits for the answer,
// beside the same through two goroutines that only copy.
func BenchmarkRoundTrip(b *testing.B) {
	statement := pgwire.Frame('Q', []byte("SELECT abalance FROM pgbench_accounts WHERE aid = 12345\x00"))
	answer := pgwire.Frame('T', append([]byte{0, 1}, "abalance\x00\x00\x00\x40\x00\x00\x03\x00\x00\x00\x17\x00\x04\xff\xff\xff\xff\x00\x00"...))
	answer = append(answer, pgwire.Frame(pgwire.DataRow, []byte{0, 1, 0, 0, 0, 1, '0'})...)
	answer = append(answer, pgwire.Frame('C', []byte("SELECT 1\x00"))...)
	answer = append(answer, pgwire.Frame(pgwire.ReadyForQuery, []byte{'I'})...)
	for _, way := range []struct {
		name  string
		carry func(client, server net.Conn)
	}{
		{"session", func(client, server net.Conn) {
			ctx, cancel := context.WithCancel(context.Background())
			socketSession(ctx, client, server).run(cancel)
		}},
		{"copy", func(client, server net.Conn) {
			go func() {
				_, _ = io.CopyBuffer(struct{ io.Writer }{server}, struct{ io.Reader }{client}, make([]byte, readbuffer.SmallBytes))
				server.Close()
			}()
			_, _ = io.CopyBuffer(struct{ io.Writer }{client}, struct{ io.Reader }{server}, make([]byte, readbuffer.SmallBytes))
		}},
		{"direct", nil},
	} {
		b.Run(way.name, func(b *testing.B) {
			client, front := connected(b)
			back, server := front, client
			if way.carry != nil {
				back, server = connected(b)
				go way.carry(front, back)
			} else {
				server = front
			}
			go func() {
				for in := make([]byte, len(statement)); ; {
					if _, err := io.ReadFull(server, in); err != nil {
						return
					}
					if _, err := server.Write(answer); err != nil {
						return
					}
				}
			}()
			out := make([]byte, len(answer))
			before := busy(b)
			for b.Loop() {
				if _, err := client.Write(statement); err != nil {
					b.Fatal(err)
				}
				if _, err := io.ReadFull(client, out); err != nil {
					b.Fatal(err)
				}
			}
			b.ReportMetric(float64(busy(b)-before)/float64(b.N), "cpu-ns/op") // of all that takes part; the clock also counts what else the machine does
		})
	}
}

// busy returns the processor time that this process has used.
func busy(b *testing.B) time.Duration {
	b.Helper()
	var used syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &used); err != nil {
		b.Fatal(err)
	}
	return time.Duration(used.Utime.Nano() + used.Stime.Nano())
}

// connected returns the ends of a connection over the loopback interface.
func connected(b testing.TB) (one, other net.Conn) {
	b.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		b.Fatal(err)
	}
	defer l.Close()
	if one, err = net.Dial("tcp", l.Addr().String()); err != nil {
		b.Fatal(err)
	}
	if other, err = l.Accept(); err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { one.Close(); other.Close() })
	return one, other
}

// socketSession returns a session between two sockets, as the gateway creates it.
func socketSession(ctx context.Context, front, back net.Conn) *session {
	return newSession(ctx, socket.Quick(front), &routing.Backend{Conn: socket.Quick(back)}, routing.Request{}, nil, routing.Leadership{Ctx: ctx})
}
