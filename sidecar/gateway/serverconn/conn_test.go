package serverconn

import (
	"bytes"
	"io"
	"net"
	"sync"
	"testing"

	"quorate/sidecar/postgres/pgwire"
)

// A script of the gateway can still be writing when its session is closed with a last message.
func TestWritersAtOnce(t *testing.T) {
	const writers, writes = 4, 200
	near, far := net.Pipe()
	conn := New(near)
	query := pgwire.Frame(pgwire.Query, []byte("SELECT 1\x00"))
	go func() {
		var all sync.WaitGroup
		for range writers {
			all.Go(func() {
				for range writes {
					if _, err := conn.Write(query); err != nil {
						t.Error(err)
					}
				}
			})
		}
		all.Wait()
		conn.Close()
	}()
	got, err := io.ReadAll(far)
	if want := bytes.Repeat(query, writers*writes); err != nil || !bytes.Equal(got, want) {
		t.Fatalf("the server has got %d bytes and the error %v; want %d bytes of whole messages", len(got), err, len(want))
	}
}
