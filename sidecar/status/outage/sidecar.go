package outage

import (
	"regexp"
	"strings"

	"google.golang.org/grpc/status"
)

// The reasons that Plain gives for a sidecar that has said nothing.
const (
	TimedOut = "timed out"
	closed   = "the connection was closed"
)

const otherProgram = "another program answers there"

// StoppedOrCut ends a sentence about a region whose silence has no known cause.
const StoppedOrCut = "stopped, or the network is cut"

var (
	// grpcWrapping and socketCall are what gRPC and package net put around the reason of a failed connection.
	grpcWrapping = regexp.MustCompile(`connection error: desc = "(?:transport: )?(?:Error while dialing: )?((?:[^"\\]|\\.)*)"`)
	socketCall   = regexp.MustCompile(`(?:dial|read|write) tcp(?: \S+)?: (?:connect|read|write): `)
	// deadline matches the ways in which a call, a ping or a socket runs out of time.
	deadline = regexp.MustCompile(`(?:received context error while waiting for new LB policy update: )?context deadline exceeded(?: while waiting for connections to become ready)?` +
		`|keepalive ping failed to receive ACK within timeout|http2: client connection lost|(?:dial|read|write) tcp \S+: i/o timeout`)
	// hungUp and stalled match a handshake or a read that ended without a verdict on any certificate. A proxy in front of
	// a dead sidecar causes that too.
	hungUp  = regexp.MustCompile(duringExchange + `(?:connection reset by peer|broken pipe|(?:unexpected )?EOF)`)
	stalled = regexp.MustCompile(duringExchange + `(?:connection )?` + TimedOut)
	// ungreeted matches a server that hangs up on a client without TLS. It may be a sidecar that wants a certificate, so this is no silence.
	ungreeted = regexp.MustCompile(`error reading server preface: (?:connection reset by peer|(?:unexpected )?EOF)`)
	// foreign matches a greeting that is not one of HTTP/2, and the page of a web server.
	foreign = regexp.MustCompile(`error reading server preface: http2: (?:failed reading the frame payload: http2: )?frame too large` +
		`(?:, note that the frame header looked like an HTTP/1\.1 header)?` +
		`|unexpected HTTP status code received from server: 404 \(Not Found\)(?:; transport: [^\n]*)?(?:\ndata: "(?:[^"\\]|\\.)*")?`)
	// silence matches the plain reasons that a stopped sidecar and a cut network have in common.
	silence = regexp.MustCompile(TimedOut + `|` + closed + `|no route to host|network is unreachable`)
)

const duringExchange = `(?:authentication handshake failed|error reading from server): `

// Plain shortens a message that says why a region was not reached to the reason that an operator can act on.
func Plain(message string) string {
	message = grpcWrapping.ReplaceAllStringFunc(message, func(quoted string) string {
		return strings.ReplaceAll(grpcWrapping.ReplaceAllString(quoted, "$1"), `\"`, `"`)
	})
	message = deadline.ReplaceAllString(socketCall.ReplaceAllString(message, ""), TimedOut)
	message = ungreeted.ReplaceAllString(message, "it hung up without a greeting")
	message = foreign.ReplaceAllString(message, otherProgram)
	return stalled.ReplaceAllString(hungUp.ReplaceAllString(message, closed), TimedOut)
}

// Reason is Plain for the error of a call to a sidecar.
func Reason(err error) string { return Plain(status.Convert(err).Message()) }

// IsSilence reports whether an error leaves it open whether the sidecar is stopped or the network is cut.
func IsSilence(err error) bool { return silence.MatchString(Reason(err)) }

// IsDistrust reports whether a sidecar runs, and the handshake with it has failed because of a certificate.
func IsDistrust(err error) bool { return strings.Contains(Reason(err), "handshake failed") }

// IsOtherProgram reports whether something that is no sidecar has answered.
func IsOtherProgram(err error) bool { return strings.Contains(Reason(err), otherProgram) }
