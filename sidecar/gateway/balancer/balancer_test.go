package balancer

import (
	"errors"
	"io"
	"net"
	"net/netip"
	"strings"
	"testing"
)

func TestReadHeader(t *testing.T) {
	const v2, rest = "\r\n\r\n\x00\r\nQUIT\n", "\x00\x00\x00\x08\x04\xd2\x16\x2f"
	for _, tc := range []struct {
		name, sent, client string
		err                error
	}{
		{"version 1", "PROXY TCP4 192.0.2.7 192.0.2.1 4711 5432\r\n" + rest, "192.0.2.7:4711", nil},
		{"version 1 with IPv6", "PROXY TCP6 2001:db8::7 2001:db8::1 4711 5432\r\n" + rest, "[2001:db8::7]:4711", nil},
		{"version 2", v2 + "\x21\x11\x00\x0c\xc0\x00\x02\x07\xc0\x00\x02\x01\x12\x67\x15\x38" + rest, "192.0.2.7:4711", nil},
		{"version 2 with a long extension", v2 + "\x21\x11\x02\x0f\xc0\x00\x02\x07\xc0\x00\x02\x01\x12\x67\x15\x38\x04\x02\x00" + strings.Repeat("x", 512) + rest, "192.0.2.7:4711", nil},
		{"a check that sends nothing", "", "", io.EOF},
		{"a check with a header", v2 + "\x20\x00\x00\x00", "", io.EOF},
		{"an unknown client", "PROXY UNKNOWN\r\n" + rest, "", io.EOF},
		{"a client by UDP", v2 + "\x21\x12\x00\x0c\xc0\x00\x02\x07\xc0\x00\x02\x01\x12\x67\x15\x38" + rest, "", ErrNoClient},
		{"no header", rest, "", ErrNoClient},
		{"half a header", "PROXY TCP4 192.0.2.7", "", ErrNoClient},
	} {
		t.Run(tc.name, func(t *testing.T) {
			near, far := net.Pipe()
			defer near.Close()
			go func() {
				defer far.Close()
				if tc.sent != "" {
					_, _ = far.Write([]byte(tc.sent)) // the reader may stop early
				}
			}()
			conn, err := ReadHeader(near)
			if !errors.Is(err, tc.err) {
				t.Fatalf("got %v, want %v", err, tc.err)
			}
			if err != nil {
				return
			}
			if got, err := io.ReadAll(conn); err != nil || string(got) != rest || conn.RemoteAddr().String() != tc.client {
				t.Errorf("client %v sends %q (%v)", conn.RemoteAddr(), got, err)
			}
		})
	}
}

func TestList(t *testing.T) {
	l := List{netip.MustParsePrefix("192.0.2.0/28")}
	for address, want := range map[string]bool{"192.0.2.7": true, "::ffff:192.0.2.7": true, "192.0.2.16": false, "::1": false} {
		if got := l.Has(&net.TCPAddr{IP: net.ParseIP(address)}); got != want {
			t.Errorf("%s: got %v", address, got)
		}
	}
}
