package fanout

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"quorate/tick"
)

// delayed answers with the region's name, after the next of its delays.
func delayed(delays map[string][]time.Duration) func(context.Context, string) (string, error) {
	var mu sync.Mutex
	return func(ctx context.Context, region string) (string, error) {
		mu.Lock()
		delay := delays[region][0] // A question too many panics.
		delays[region] = delays[region][1:]
		mu.Unlock()
		return region, tick.Sleep(ctx, delay)
	}
}

func TestOnlyLateRegionsAreAskedAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const limit = time.Second
		begun := time.Now()
		first := Ask(t.Context(), []string{"far", "gone", "busy", "near"}, limit, delayed(map[string][]time.Duration{
			"far": {limit - 1}, "gone": {time.Hour, time.Hour}, "busy": {limit + 1, limit / 2}, "near": {1},
		}))
		second := first.Again(t.Context())
		if took := time.Since(begun); took != 2*limit {
			t.Errorf("two rounds took %v, want %v", took, 2*limit)
		}
		for what, c := range map[string][2][]string{
			"silent at first":    {first.Silent(), {"busy", "gone"}},
			"answered at first":  {first.NearestFirst(), {"near", "far"}},
			"silent twice":       {second.Silent(), {"gone"}},
			"answered at last":   {second.NearestFirst(), {"near", "far", "busy"}},
			"by region":          {slices.Sorted(maps.Keys(second.ByRegion())), {"busy", "far", "near"}},
			"in the given order": {second.Values(), {"far", "gone", "busy", "near"}},
		} {
			if !slices.Equal(c[0], c[1]) {
				t.Errorf("%s: %v, want %v", what, c[0], c[1])
			}
		}
		if err := second.All[1].Err; !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("the region that is gone has the error %v", err)
		}
	})
}

func TestQuestionWithItsOwnLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		if silent := Ask(t.Context(), []string{"r1"}, OwnLimit, delayed(map[string][]time.Duration{"r1": {time.Hour}})).Silent(); silent != nil {
			t.Errorf("silent: %v", silent)
		}
	})
}

func TestWatchFollowsTheList(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const pause = time.Second
		var mu sync.Mutex
		list, calls, running := []string{"stays", "leaves", "fails"}, map[string]int{}, map[string]int{}
		locked := func(do func()) { mu.Lock(); defer mu.Unlock(); do() }
		ctx, stop := context.WithCancel(t.Context())
		var watching sync.WaitGroup
		watching.Go(func() {
			Watch(ctx, func() (now []string) { locked(func() { now = list }); return now }, pause, func(ctx context.Context, region string) {
				locked(func() { calls[region]++; running[region]++ })
				if region != "fails" {
					<-ctx.Done()
				}
				locked(func() { running[region]-- })
			})
		})
		synctest.Wait()
		locked(func() { list = []string{"stays", "fails", "joins"} })
		time.Sleep(2*pause + pause/2)
		synctest.Wait()
		locked(func() {
			if want := map[string]int{"stays": 1, "leaves": 1, "joins": 1, "fails": 3}; !maps.Equal(calls, want) {
				t.Errorf("calls: %v, want %v", calls, want)
			}
			if want := map[string]int{"stays": 1, "leaves": 0, "joins": 1, "fails": 0}; !maps.Equal(running, want) {
				t.Errorf("running: %v, want %v", running, want)
			}
		})
		stop()
		watching.Wait()
		if running["stays"]+running["joins"] != 0 {
			t.Errorf("calls outlive Watch: %v", running)
		}
	})
}
