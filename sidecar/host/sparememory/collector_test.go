package sparememory

import (
	"runtime"
	"runtime/metrics"
	"testing"
	"time"

	"quorate/test/eventually"
)

func TestGrowthFollowsWhatIsScanned(t *testing.T) {
	for _, tc := range []struct {
		name          string
		live, scanned uint64 // MiB
		want          int
	}{
		{"before the first collection", 0, 0, 100},
		{"a small heap", 40, 10, 100},
		{"a large row", 640, 10, 10},
		{"the largest row", 3000, 10, 5},
		{"many sessions", 640, 400, 100},
	} {
		if got := growthPercent(tc.live<<20, tc.scanned<<20); got != tc.want {
			t.Errorf("%s: the heap may grow by %d %%, want %d", tc.name, got, tc.want)
		}
	}
}

func TestGrowthIsAdjustedAfterEachCollection(t *testing.T) {
	await := func(what string, want func(percent uint64) bool) {
		eventually.True(t, time.Minute, what, func() bool {
			runtime.GC()
			s := []metrics.Sample{{Name: "/gc/gogc:percent"}}
			metrics.Read(s)
			return want(s[0].Value.Uint64())
		})
	}
	adjustGrowth(0)
	row := make([]byte, 4*garbageBytes)
	await("a large row lowers the growth", func(percent uint64) bool { return percent <= 25 })
	runtime.KeepAlive(row)
	await("it rises again", func(percent uint64) bool { return percent == usualPercent })
}
