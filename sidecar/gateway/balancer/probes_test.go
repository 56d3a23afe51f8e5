package balancer

import (
	"bufio"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"testing"
)

func TestOnlyAListedBalancerMayBeginAProbeWithAHeader(t *testing.T) {
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	server.Listener = List{netip.MustParsePrefix("127.0.0.2/32")}.ForProbes(server.Listener)
	server.Start()
	defer server.Close()
	const version1, version2Local = "PROXY TCP4 10.9.0.7 10.1.0.5 40000 7466\r\n", "\r\n\r\n\x00\r\nQUIT\n\x20\x00\x00\x00"
	for _, tc := range []struct {
		from, header string
		want         int
	}{{"127.0.0.2", "", 200}, {"127.0.0.2", version1, 200}, {"127.0.0.2", version2Local, 200}, {"127.0.0.1", "", 200}, {"127.0.0.1", version1, 400}} {
		conn, err := (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(tc.from)}}).Dial("tcp", server.Listener.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		if _, err := io.WriteString(conn, tc.header+"GET /gateway HTTP/1.0\r\n\r\n"); err != nil {
			t.Fatal(err)
		}
		response, err := http.ReadResponse(bufio.NewReader(conn), nil)
		if conn.Close(); err != nil || response.StatusCode != tc.want {
			t.Errorf("from %s with the header %q: got %v, %v, want %d", tc.from, tc.header, response, err, tc.want)
		}
	}
}
