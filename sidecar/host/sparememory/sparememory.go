// Package sparememory bounds the garbage in the heap, and returns memory to the system when a load has ended.
package sparememory

import (
	"context"
	"runtime/debug"
	"runtime/metrics"
	"time"

	"quorate/tick"
)

// Go's runtime collects when the heap has doubled, and returns memory to the system slowly. So a
// sidecar whose load has ended would keep the memory of its busiest moment for minutes, which the
// server beside it could use.
const (
	memoryEvery = 2 * time.Second
	// quietBytes is more than a sidecar allocates in that time while nobody writes.
	quietBytes = 4 << 20
	// spareBytes is the least that is worth a collection.
	spareBytes = 16 << 20
)

// memoryUse is what the runtime says of the heap.
type memoryUse struct {
	allocated uint64 // ever
	held      uint64 // not returned to the system
}

func readMemoryUse() memoryUse {
	s := []metrics.Sample{
		{Name: "/gc/heap/allocs:bytes"}, {Name: "/memory/classes/total:bytes"}, {Name: "/memory/classes/heap/released:bytes"},
	}
	metrics.Read(s)
	return memoryUse{allocated: s[0].Value.Uint64(), held: s[1].Value.Uint64() - s[2].Value.Uint64()}
}

// spareMemory decides when memory is given back: once after each load.
type spareMemory struct {
	allocated uint64 // at the last look
	kept      uint64 // the least that was held after it was last given back
	loaded    bool   // since then
}

// due reports whether the process has come to rest with more than it had before.
func (m *spareMemory) due(now memoryUse) bool {
	quiet := now.allocated-m.allocated < quietBytes
	m.allocated, m.kept = now.allocated, min(m.kept, now.held)
	m.loaded = m.loaded || !quiet
	return quiet && m.loaded && now.held >= m.kept+spareBytes
}

func (m *spareMemory) givenBack(now memoryUse) { m.kept, m.loaded = now.held, false }

// GiveBack returns spare memory after each load, until ctx ends.
func GiveBack(ctx context.Context) error {
	var spare spareMemory
	for tick.Wait(ctx, memoryEvery) == nil {
		if spare.due(readMemoryUse()) {
			debug.FreeOSMemory()
			spare.givenBack(readMemoryUse())
		}
	}
	return nil
}
