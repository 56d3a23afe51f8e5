package readbuffer

import (
	"bytes"
	"math/rand/v2"
	"testing"
)

// Each stream gets one answer, and then waits.
func TestFewIdleStreamsKeepALargeBuffer(t *testing.T) {
	random := rand.NewChaCha8([32]byte{})
	buffers, large := make([]Buffer, 4*largeKeptMax), 0
	for i := range buffers {
		b := &buffers[i]
		defer b.Release()
		want := make([]byte, 1+rand.New(random).IntN(100_000))
		random.Read(want)
		var got []byte
		for stream, err := bytes.NewReader(want), error(nil); err == nil; {
			var p []byte
			p, err = b.Read(stream)
			got = append(got, p...)
		}
		if !bytes.Equal(got, want) {
			t.Fatalf("stream %d: %d bytes were read, which differ from the %d that were sent", i, len(got), len(want))
		}
		if b.large != nil {
			large++
		}
	}
	if large == 0 || large > largeKeptMax+2 { // an answer may end just where the buffer does
		t.Errorf("%d streams wait with a large buffer", large)
	}
}
