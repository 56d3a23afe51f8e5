package outage

import (
	"errors"
	"testing"
)

func TestPlain(t *testing.T) {
	for _, tc := range []struct {
		message, want string
		silence       bool
	}{
		{`connection error: desc = "transport: Error while dialing: dial tcp 127.0.0.1:7461: connect: connection refused"`, "connection refused", false},
		{`does not answer: connection error: desc = "transport: authentication handshake failed: read tcp 127.0.0.1:1->127.0.0.1:2: read: connection reset by peer"`,
			"does not answer: the connection was closed", true},
		{`connection error: desc = "transport: authentication handshake failed: context deadline exceeded"`, "timed out", true},
		{`connection error: desc = "transport: Error while dialing: dial tcp: lookup db9: no such host"`, "dial tcp: lookup db9: no such host", false},
		{`connection error: desc = "transport: authentication handshake failed: x509: unknown authority (\"demo\")"`, `authentication handshake failed: x509: unknown authority ("demo")`, false},
		{"does not answer: context deadline exceeded while waiting for connections to become ready", "does not answer: timed out", true},
		{`connection error: desc = "keepalive ping failed to receive ACK within timeout"`, "timed out", true},
		{"http2: client connection lost", "timed out", true},
		{`connection error: desc = "transport: Error while dialing: dial tcp 10.1.0.5:7460: i/o timeout"`, "timed out", true},
		{`connection error: desc = "transport: Error while dialing: dial tcp 10.1.0.5:7460: connect: no route to host"`, "no route to host", true},
		{"error reading from server: read tcp 10.1.0.4:1->10.1.0.5:7460: read: connection timed out", "timed out", true},
		{"error reading from server: EOF", "the connection was closed", true},
		{`connection error: desc = "error reading server preface: EOF"`, "it hung up without a greeting", false},
		{"error reading server preface: read tcp 10.1.0.4:1->10.1.0.5:7460: read: connection reset by peer", "it hung up without a greeting", false},
		{`connection error: desc = "error reading server preface: http2: frame too large"`, "another program answers there", false},
		{`connection error: desc = "error reading server preface: http2: failed reading the frame payload: http2: frame too large, ` +
			`note that the frame header looked like an HTTP/1.1 header"`, "another program answers there", false},
		{`unexpected HTTP status code received from server: 404 (Not Found); transport: received unexpected content-type "text/plain; charset=utf-8"` +
			"\n" + `data: "404 page not found\n"`, "another program answers there", false},
		{"the disk is full", "the disk is full", false},
	} {
		got := Plain(tc.message)
		if got != tc.want || Plain(got) != got {
			t.Errorf("%s: %q and then %q, want %q", tc.message, got, Plain(got), tc.want)
		}
		if got := IsSilence(errors.New(tc.message)); got != tc.silence {
			t.Errorf("%s: silence is %v", tc.message, got)
		}
	}
}
