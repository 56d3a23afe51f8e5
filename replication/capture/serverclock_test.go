package capture

import (
	"encoding/binary"
	"testing"
	"time"
)

// A commit's wait in the server and in the socket is the same whatever the server's clock shows.
func TestServerOnAnotherClock(t *testing.T) {
	const delivery = 100 * time.Microsecond
	for _, ahead := range []time.Duration{0, time.Hour, -time.Hour} {
		var clock serverClock
		now := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
		send := func() {
			binary.BigEndian.PutUint64(clock.sent[:], uint64(now.Add(ahead).Sub(postgresEpoch).Microseconds()))
		}
		keepalive := func() {
			send()
			clock.observe(now.Add(delivery))
		}
		check := func(when string, inServer, inSocket time.Duration) {
			t.Helper()
			commitTime := now.Add(ahead)
			now = now.Add(inServer)
			send()
			now = now.Add(inSocket + delivery)
			got := clock.timesOf(commitTime, now)
			if got.Sent.Sub(got.Committed) != inServer || got.Received.Sub(got.Sent) != inSocket {
				t.Errorf("with a server that is %v ahead, %s: the times are %+v, want %v and %v between them", ahead, when, got, inServer, inSocket)
			}
		}
		keepalive()
		check("the decoder is behind", 2*time.Second, 0)
		check("the sidecar is paused for long", time.Millisecond, 10*clockPeriod)
		ahead -= time.Minute
		for range 3 {
			now = now.Add(clockPeriod)
			keepalive()
		}
		check("its clock was set back", time.Second, time.Second)
	}
}
