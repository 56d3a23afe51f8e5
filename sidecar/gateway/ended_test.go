package gateway

import (
	"net"
	"testing"
	"time"

	"quorate/replication/sqltext"
	"quorate/sidecar/gateway/routing"
	"quorate/sidecar/gateway/tracker"
	"quorate/sidecar/postgres/pgwire"
)

// A request waits while the gateway has a turn, and a session that has ended never finishes its turn.
func TestRequestThatWaitsEndsWithItsSession(t *testing.T) {
	client, gateway := net.Pipe()
	defer client.Close()
	server, _ := net.Pipe()
	s := newSession(t.Context(), gateway, &routing.Backend{Conn: server}, routing.Request{}, nil, routing.Leadership{})
	s.track = tracker.New(tracker.Options{Listeners: func() *sqltext.Calls { return nil }})
	s.track.WantTurn()
	if s.track.TakeTurn(); !s.track.HasTurn() {
		t.Fatal("the gateway has got no turn")
	}
	returned := make(chan struct{})
	go func() {
		defer close(returned)
		s.up()
	}()
	if _, err := client.Write(pgwire.Frame('Q', []byte("SELECT\x00"))); err != nil {
		t.Fatal(err)
	}
	s.end(nil)
	select {
	case <-returned:
	case <-time.After(30 * time.Second):
		t.Fatal("the session has ended, and still offers the request to its server")
	}
}
