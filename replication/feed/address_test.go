package feed

import (
	"fmt"
	"testing"

	"quorate/deploy/sandbox/ports"
)

// reservedAddress returns an address for a server that listens later, or again after a restart. The
// kernel could meanwhile give a port of its own choice to an outgoing connection.
func reservedAddress(t *testing.T) string {
	t.Helper()
	port, err := ports.Free()
	if err != nil {
		t.Fatal(err)
	}
	return fmt.Sprintf("127.0.0.1:%d", port)
}
