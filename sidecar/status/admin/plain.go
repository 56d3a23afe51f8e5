package admin

import (
	"regexp"
	"strings"
)

// TimedOut is what Plain makes of a deadline that has passed.
const TimedOut = "timed out"

var (
	// grpcWrapping and socketCall are what gRPC and package net put around the reason of a failed connection.
	grpcWrapping = regexp.MustCompile(`connection error: desc = "(?:transport: )?(?:Error while dialing: )?((?:[^"\\]|\\.)*)"`)
	socketCall   = regexp.MustCompile(`(?:dial|read|write) tcp \S+: (?:connect|read|write): `)
	deadline     = regexp.MustCompile(`context deadline exceeded( while waiting for connections to become ready)?`)
	// hungUp is a handshake that ended without a verdict on any certificate. A proxy in front of a dead sidecar causes that.
	hungUp = regexp.MustCompile(`authentication handshake failed: (connection reset by peer|broken pipe|EOF|` + TimedOut + `)`)
)

// Plain shortens a message that says why a region was not reached to the reason that an operator can act on.
func Plain(message string) string {
	message = grpcWrapping.ReplaceAllStringFunc(message, func(quoted string) string {
		return strings.ReplaceAll(grpcWrapping.ReplaceAllString(quoted, "$1"), `\"`, `"`)
	})
	message = deadline.ReplaceAllString(socketCall.ReplaceAllString(message, ""), TimedOut)
	return hungUp.ReplaceAllStringFunc(message, func(failure string) string {
		if strings.HasSuffix(failure, TimedOut) {
			return TimedOut
		}
		return "the connection was closed"
	})
}
