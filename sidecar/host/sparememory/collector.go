package sparememory

import (
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"

	"github.com/KimMachineGun/automemlimit/memlimit"
)

const (
	// garbageBytes is how much the heap may always grow between two collections, unless it is smaller itself.
	garbageBytes = 64 << 20
	// usualPercent is the runtime's own growth of the heap between two collections, and leastPercent the step below it.
	usualPercent = 100
	leastPercent = 5
	// heapTenths of a cgroup's limit are for this process. The rest is for its program, the kernel's buffers and pg_dump.
	heapTenths = 8
)

// Bound makes Go's collector keep the process within the limit of its cgroup, and keep the garbage beside large rows to
// a fixed amount. GOMEMLIMIT and GOGC in the environment take the place of each. Call it once.
func Bound() {
	if os.Getenv("GOMEMLIMIT") == "" {
		if limit, err := memlimit.FromCgroup(); err == nil && limit > 0 { // it fails if there is no limit
			debug.SetMemoryLimit(int64(limit / 10 * heapTenths))
		}
	}
	if os.Getenv("GOGC") == "" {
		adjustGrowth(usualPercent)
	}
}

// adjustGrowth sets the growth of the heap, now and after each collection.
func adjustGrowth(present int) {
	s := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/gc/scan/heap:bytes"}}
	metrics.Read(s)
	percent := growthPercent(s[0].Value.Uint64(), s[1].Value.Uint64())
	if percent != present {
		debug.SetGCPercent(percent)
	}
	runtime.AddCleanup(new(*byte), adjustGrowth, percent) // the next collection frees that object
}

// growthPercent returns by how much a heap may grow before the next collection. The runtime would let it double, so a
// row of 500 MB and its copy would leave room for another gigabyte of garbage. But the work of a collection depends only
// on the part with pointers, which is scanned. So only that part needs room in proportion.
func growthPercent(live, scanned uint64) int {
	percent := int(100 * max(garbageBytes, 2*scanned) / max(live, 1))
	return min(usualPercent, max(leastPercent, percent-percent%leastPercent))
}
