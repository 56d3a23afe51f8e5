package tracker

import (
	"bytes"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"
)

// While the server is silent, the tracker takes a bounded part of any pipeline, and stops between two messages. It takes
// more when the answers come, and keeps no large queue afterwards.
func TestBacklogIsBounded(t *testing.T) {
	for seed := range uint64(12) {
		r := rand.New(rand.NewPCG(seed, 0))
		one := encode(t, &pgproto3.Bind{PreparedStatement: "s", Parameters: [][]byte{[]byte(strings.Repeat("x", 1<<r.IntN(18)))}})
		most := BacklogMax/(len(one)+requestBytes) + 2
		pipeline, track, taken := bytes.Repeat(one, 3*most), New(Options{Writes: true, Keeps: seed%2 == 0}), 0
		for answered := 0; answered < 3*most; {
			for n := 1; n > 0 && taken < len(pipeline); taken += n {
				n = track.Sent(pipeline[taken:min(len(pipeline), taken+1+r.IntN(32<<10))])
			}
			open := taken/len(one) - answered
			if open > most || open == 0 || taken%len(one) != 0 {
				t.Fatalf("seed %d: %d requests of %d bytes are open, and %d bytes of another", seed, open, len(one), taken%len(one))
			}
			for range 1 + r.IntN(open) {
				track.Received(encode(t, &pgproto3.BindComplete{}))
				answered++
			}
		}
		if kept := cap(track.requests.queue); kept > queueKeptMax {
			t.Errorf("seed %d: the session keeps room for %d requests", seed, kept)
		}
	}
}
