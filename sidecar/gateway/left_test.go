package gateway

import (
	"net"
	"testing"
	"time"
)

// TestLeftWhileWaiting: a client that goes away is noticed, whatever it has said before.
func TestLeftWhileWaiting(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	client, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	server, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()
	left := make(chan struct{})
	defer whileHere(server, func() { close(left) })()
	if _, err := client.Write([]byte("goodbye")); err != nil {
		t.Fatal(err)
	}
	select {
	case <-left:
		t.Fatal("the client is still there")
	case <-time.After(2 * leftEvery):
	}
	client.Close()
	select {
	case <-left:
	case <-time.After(time.Minute):
		t.Error("nobody noticed that the client left")
	}
}
