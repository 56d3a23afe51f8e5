package slotlog

import (
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"quorate/paxosgroup"
)

// What waits for the disk takes little more memory than its size, and one flush.
func TestLongQueue(t *testing.T) {
	for seed := range uint64(10) {
		random := rand.New(rand.NewPCG(seed, 0))
		cfg := Config{Dir: t.TempDir(), SegmentBytes: 8 << 20, QueueBytesMax: 1 << 20, Manual: true}
		l, _ := open(t, cfg)
		var want []string
		check := func(when string) {
			t.Helper()
			if !slices.Equal(payloads(t, l, 1, 1, paxosgroup.Slot(len(want))), want) {
				t.Fatalf("seed %d: the entries differ %s", seed, when)
			}
		}
		for round := range 3 { // later rounds use the buffers again, and the last has records larger than a buffer
			for !l.Crowded(1) {
				payload := strings.Repeat(string(rune('a'+len(want)%26)), random.IntN(l.bufferBytes()/8<<(2*round)))
				want = append(want, payload)
				l.Append(1, []paxosgroup.Record{accept(paxosgroup.Slot(len(want)), 1, payload)}, func(error) {})
				held := cap(l.building.buf)
				for _, buf := range l.building.filled {
					held += cap(buf)
				}
				if queued := l.Stats().Queued; round == 0 && held > queued*8/7+l.bufferBytes() {
					t.Fatalf("seed %d: %d bytes wait in %d bytes of memory", seed, queued, held)
				}
			}
			check("before the flush")
			before := l.Stats()
			l.Flush()
			if after := l.Stats(); after.Queued != 0 || round > 0 && after.Flushes != before.Flushes+1 {
				t.Fatalf("seed %d: %d flushes have left %d bytes", seed, after.Flushes-before.Flushes, after.Queued)
			}
			check("after the flush")
		}
		if err := l.Close(); err != nil {
			t.Fatal(err)
		}
		l, _ = open(t, cfg)
		check("after a restart")
	}
}
