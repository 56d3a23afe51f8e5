package credentials

import (
	"io"
	"net"
	"testing"
	"time"
)

// TestGuardClosesSilentConnections: connections that say nothing take no room from one
// that does, nor from those whose callers are known.
func TestGuardClosesSilentConnections(t *testing.T) {
	inner, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	l := Guard(inner)
	t.Cleanup(func() { l.Close() })
	connect := func(say string) (client, server net.Conn) {
		t.Helper()
		client, err := net.Dial("tcp", inner.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { client.Close() })
		if server, err = l.Accept(); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { server.Close() })
		if say != "" {
			if _, err := io.WriteString(client, say); err != nil {
				t.Fatal(err)
			}
			if _, err := io.ReadFull(server, make([]byte, len(say))); err != nil {
				t.Fatal(err)
			}
		}
		return client, server
	}
	known, knownServer := connect("\x16\x03\x01")
	Proved(&peekedConn{Conn: knownServer})
	request, _ := connect("GET /status HTTP/1.1\r\nHost: localhost\r\n")
	hanging, _ := connect("\x16\x03\x01 a handshake that does not go on, however much it says")
	var silent []net.Conn
	for range unprovedMax {
		c, _ := connect("")
		silent = append(silent, c)
	}
	open := func(c net.Conn, after time.Duration) bool {
		_ = c.SetReadDeadline(time.Now().Add(after))
		_, err := c.Read(make([]byte, 1))
		e, ok := err.(net.Error)
		return ok && e.Timeout()
	}
	for name, tc := range map[string]struct {
		conn net.Conn
		want bool
	}{"known": {known, true}, "request": {request, true}, "hanging handshake": {hanging, false}, "last silent one": {silent[unprovedMax-1], true}} {
		after := 10 * time.Millisecond
		if !tc.want {
			after = time.Minute // the read ends with the connection
		}
		if got := open(tc.conn, after); got != tc.want {
			t.Errorf("%s: open is %v, want %v", name, got, tc.want)
		}
	}
	if n := l.(*guard).unproved.Len(); n != unprovedMax {
		t.Errorf("got %d connections of unknown callers, want %d", n, unprovedMax)
	}
}
