package sparememory

import (
	"testing"

	"google.golang.org/grpc/mem"
)

func TestAMessageTakesAtMostTwiceItsSize(t *testing.T) {
	for size := 1<<10 + 1; size < 2<<20; size += size / 3 { // gRPC takes no smaller one from its pool
		if got := cap(*mem.DefaultBufferPool().Get(size)); got > 2*size {
			t.Errorf("%d bytes get a buffer of %d", size, got)
		}
	}
}
