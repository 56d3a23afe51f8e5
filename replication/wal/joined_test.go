package wal

import (
	"math/rand/v2"
	"testing"
)

func TestJoinedSpansHoldEveryPart(t *testing.T) {
	const segment = 1 << 20
	rng := rand.New(rand.NewPCG(1, 0))
	var parts []span
	for at := uint64(segment); len(parts) < 10_000; at += rng.Uint64N(600) {
		if rng.IntN(200) == 0 { // in any order, and with gaps
			at = rng.Uint64N(8 * segment)
		}
		parts = append(parts, span{at, min(at+1+rng.Uint64N(100), at-at%segment+segment)})
	}
	reads, within := joined(parts, segment)
	for i, part := range parts {
		if read := reads[within[i]]; part.from < read.from || part.to > read.to || read.from/segment != (read.to-1)/segment {
			t.Fatalf("%v is read with %v", part, read)
		}
	}
	if len(reads) > len(parts)/50 {
		t.Errorf("%d parts take %d reads", len(parts), len(reads))
	}
}
