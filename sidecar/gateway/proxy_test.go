package gateway

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"quorate/sidecar/gateway/routing"
	"quorate/sidecar/postgres/pgwire"
)

// A client sends statements without reading the answers, until nobody can go on, and is killed. Its
// session ends, as on the server's own port.
func TestClientGoneWithoutReading(t *testing.T) {
	client, front := connected(t)
	back, server := connected(t)
	ctx, cancel := context.WithCancel(t.Context())
	s := socketSession(ctx, front, back)
	var all sync.WaitGroup
	all.Go(func() { s.run(cancel) })
	write := func(conn net.Conn, message []byte) {
		for {
			if _, err := conn.Write(message); err != nil {
				return
			}
		}
	}
	all.Go(func() { write(server, pgwire.Frame(pgwire.DataRow, make([]byte, 10_000))) })
	_ = client.SetWriteDeadline(time.Now().Add(200 * time.Millisecond))
	write(client, pgwire.Frame('Q', make([]byte, 10_000)))
	client.Close()
	all.Wait()
}

// A session is held and released all the time, and some results are larger
// than what fits between server and client. Every answer arrives whole, and in its order,
// and what the gateway says itself comes between two messages.
func TestProxyWhileHeld(t *testing.T) {
	const statements = 3000
	client, front := connected(t)
	back, server := connected(t)
	ctx, cancel := context.WithCancel(t.Context())
	s := socketSession(ctx, front, back)
	var all sync.WaitGroup
	all.Go(func() { s.run(cancel) })
	all.Go(func() { // the server: it answers with as many bytes as the statement asks for
		defer server.Close()
		for {
			kind, body, err := pgwire.ReadMessage(server, 1<<20)
			if err != nil || kind == pgwire.Terminate {
				return
			}
			size := int(binary.BigEndian.Uint32(body))
			answer := pgwire.Frame(pgwire.DataRow, append(body[:4:4], bytes.Repeat([]byte{byte(size)}, size)...))
			if _, err := server.Write(slices.Concat(answer, pgwire.Frame('I', nil), pgwire.Frame(pgwire.ReadyForQuery, []byte{'I'}))); err != nil {
				t.Error(err)
				return
			}
		}
	})
	over := make(chan struct{})
	var holder sync.WaitGroup
	holder.Go(func() {
		for {
			select {
			case <-over:
				return
			case <-time.After(100 * time.Microsecond):
			}
			within, cancel := context.WithTimeout(ctx, time.Minute)
			if err := s.hold(within); err != nil {
				t.Error(err)
			}
			_ = s.tell(pgwire.Frame(pgwire.ParameterStatus, []byte("a\x00b\x00"))) // as at a transfer
			cancel()
			s.mu.Lock()
			s.releaseLocked()
			s.mu.Unlock()
		}
	})
	random := rand.New(rand.NewPCG(1, 2))
	for i := range statements {
		size := random.IntN(500)
		if i%50 == 0 {
			size = random.IntN(1 << 20)
		}
		if _, err := client.Write(pgwire.Frame('Q', binary.BigEndian.AppendUint32(nil, uint32(size)))); err != nil {
			t.Fatal(err)
		}
		kind, body, err := next(client)
		if err != nil || kind != pgwire.DataRow || len(body) != 4+size || int(binary.BigEndian.Uint32(body)) != size || bytes.Count(body[4:], []byte{byte(size)}) != size {
			t.Fatalf("statement %d, for %d bytes: %c with %d, %v", i, size, kind, len(body), err)
		}
		if kind, _, err := next(client); kind != pgwire.ReadyForQuery || err != nil {
			t.Fatalf("statement %d: %c, %v", i, kind, err)
		}
	}
	close(over)
	holder.Wait()
	if _, err := client.Write(pgwire.Goodbye); err != nil {
		t.Error(err)
	}
	if kind, _, err := next(client); err != io.EOF {
		t.Errorf("read %c, %v after the end", kind, err)
	}
	all.Wait()
}

// next reads the next row or ReadyForQuery.
func next(client net.Conn) (kind byte, body []byte, err error) {
	for {
		if kind, body, err = pgwire.ReadMessage(client, 2<<20); kind != pgwire.ParameterStatus && kind != 'I' {
			return kind, body, err
		}
	}
}

// Many sessions send a large message at once, some to servers that read slowly. All that was sent
// arrives, and then the end, and no socket stays open.
func TestProxyToSlowServers(t *testing.T) {
	before := openFiles(t)
	var all sync.WaitGroup
	for i := range 40 {
		client, front := connected(t)
		back, server := connected(t)
		ctx, cancel := context.WithCancel(t.Context())
		all.Go(func() { socketSession(ctx, front, back).run(cancel) })
		body := make([]byte, 1<<20)
		_, _ = rand.NewChaCha8([32]byte{byte(i)}).Read(body)
		sent := pgwire.Frame('d', body)
		all.Go(func() {
			if _, err := client.Write(sent); err != nil {
				t.Error(err)
			}
			routing.CloseWrite(client)
		})
		all.Go(func() {
			var got bytes.Buffer
			for b := make([]byte, 64<<10); ; {
				n, err := server.Read(b)
				if got.Write(b[:n]); err != nil {
					break
				}
				if i%5 == 0 {
					time.Sleep(time.Millisecond)
				}
			}
			server.Close()
			if !bytes.Equal(got.Bytes(), sent) {
				t.Errorf("session %d: read %d bytes, other than were sent", i, got.Len())
			}
			if _, err := io.Copy(io.Discard, client); err != nil && !errors.Is(err, syscall.ECONNRESET) {
				t.Errorf("session %d: %v instead of its end", i, err)
			}
			client.Close()
		})
	}
	all.Wait()
	if after := openFiles(t); after > before {
		t.Errorf("%d files are open, before %d", after, before)
	}
}

func openFiles(t *testing.T) int {
	t.Helper()
	all, err := os.ReadDir("/proc/self/fd")
	if err != nil {
		t.Fatal(err)
	}
	return len(all)
}
