package sparememory

import (
	"runtime"
	"runtime/debug"
	"testing"
)

func TestMemoryIsGivenBackOnceAfterALoad(t *testing.T) {
	var spare spareMemory
	var now memoryUse
	for _, step := range []struct {
		name            string
		allocates, held uint64 // MiB
		want            bool
	}{
		{"while it starts", 40, 30, false},
		{"after the start", 1, 30, true},
		{"at rest, garbage that the runtime will collect", 1, 50, false},
		{"under load", 100, 140, false},
		{"still under load", 100, 140, false},
		{"after the load", 1, 140, true},
		{"a short load", 10, 25, false},
		{"after it, with little to gain", 1, 25, false},
	} {
		now = memoryUse{allocated: now.allocated + step.allocates<<20, held: step.held << 20}
		got := spare.due(now)
		if got != step.want {
			t.Errorf("%s: due is %v", step.name, got)
		}
		if got {
			spare.givenBack(memoryUse{allocated: now.allocated, held: 20 << 20})
		}
	}
}

func TestMemoryUseFollowsTheHeap(t *testing.T) {
	const size = 64 << 20
	debug.FreeOSMemory()
	before := readMemoryUse()
	large := make([]byte, size)
	with := readMemoryUse()
	runtime.KeepAlive(large)
	debug.FreeOSMemory()
	after := readMemoryUse()
	if with.allocated < before.allocated+size || with.held < before.held+size/2 || after.held+size/2 > with.held {
		t.Errorf("before %+v, with %d bytes more %+v, after they were given back %+v", before, size, with, after)
	}
}
