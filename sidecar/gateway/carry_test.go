package gateway

import (
	"bytes"
	"context"
	"encoding/binary"
	"io"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"testing"
	"time"
)

// A client sends statements without reading the answers, until nobody can go on, and is killed. Its
// session ends, as on the server's own port.
func TestClientGoneWithoutReading(t *testing.T) {
	for _, way := range []struct {
		name string
		new  func(ctx context.Context, front, back net.Conn) *session
	}{
		{"with a poller", func(ctx context.Context, front, back net.Conn) *session { return polledSession(ctx, t, front, back) }},
		{"without", func(ctx context.Context, front, back net.Conn) *session {
			return newSession(ctx, front, &backend{conn: back}, opening{}, nil, leadership{ctx: ctx})
		}},
	} {
		t.Run(way.name, func(t *testing.T) {
			client, front := connected(t)
			back, server := connected(t)
			ctx, cancel := context.WithCancel(t.Context())
			s := way.new(ctx, front, back)
			var all sync.WaitGroup
			all.Go(func() { s.run(cancel) })
			write := func(conn net.Conn, message []byte) {
				for {
					if _, err := conn.Write(message); err != nil {
						return
					}
				}
			}
			all.Go(func() { write(server, frame(dataRow, make([]byte, 10_000))) })
			_ = client.SetWriteDeadline(time.Now().Add(200 * time.Millisecond))
			write(client, frame('Q', make([]byte, 10_000)))
			client.Close()
			all.Wait()
		})
	}
}

// A session that a poller serves is held and released all the time, and some results are larger
// than what fits between server and client. Every answer arrives whole, and in its order,
// and what the gateway says itself comes between two messages.
func TestCarry(t *testing.T) {
	const statements = 3000
	client, front := connected(t)
	back, server := connected(t)
	ctx, cancel := context.WithCancel(t.Context())
	s := polledSession(ctx, t, front, back)
	var all sync.WaitGroup
	all.Go(func() { s.run(cancel) })
	all.Go(func() { // the server: it answers with as many bytes as the statement asks for
		defer server.Close()
		for {
			kind, body, err := readMessage(server, 1<<20)
			if err != nil || kind == terminate {
				return
			}
			size := int(binary.BigEndian.Uint32(body))
			answer := frame(dataRow, append(body[:4:4], bytes.Repeat([]byte{byte(size)}, size)...))
			if _, err := server.Write(slices.Concat(answer, frame('I', nil), frame(readyForQuery, []byte{'I'}))); err != nil {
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
			_ = s.tell(frame(statusReport, []byte("a\x00b\x00"))) // as at a transfer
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
		if _, err := client.Write(frame('Q', binary.BigEndian.AppendUint32(nil, uint32(size)))); err != nil {
			t.Fatal(err)
		}
		kind, body, err := next(client)
		if err != nil || kind != dataRow || len(body) != 4+size || int(binary.BigEndian.Uint32(body)) != size || bytes.Count(body[4:], []byte{byte(size)}) != size {
			t.Fatalf("statement %d, for %d bytes: %c with %d, %v", i, size, kind, len(body), err)
		}
		if kind, _, err := next(client); kind != readyForQuery || err != nil {
			t.Fatalf("statement %d: %c, %v", i, kind, err)
		}
	}
	close(over)
	holder.Wait()
	if _, err := client.Write(goodbye); err != nil {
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
		if kind, body, err = readMessage(client, 2<<20); kind != statusReport && kind != 'I' {
			return kind, body, err
		}
	}
}
