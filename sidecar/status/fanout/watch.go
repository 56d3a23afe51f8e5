package fanout

import (
	"context"
	"slices"
	"sync"
	"time"

	"quorate/tick"
)

// Watch keeps one call of follow running for each region that is or becomes one of regions, until ctx ends. The context
// of a call ends when its region has left the list. pause is the time before a call that has returned is repeated, and
// between two looks at the list.
func Watch(ctx context.Context, regions func() []string, pause time.Duration, follow func(ctx context.Context, region string)) {
	var watching sync.WaitGroup
	defer watching.Wait()
	watched := map[string]context.CancelFunc{}
	for ctx.Err() == nil {
		now := regions()
		for region, stop := range watched {
			if !slices.Contains(now, region) {
				stop()
				delete(watched, region)
			}
		}
		for _, region := range now {
			if watched[region] != nil {
				continue
			}
			ctx, stop := context.WithCancel(ctx)
			watched[region] = stop
			watching.Go(func() {
				for ctx.Err() == nil {
					follow(ctx, region)
					_ = tick.Sleep(ctx, pause) // The loop sees the end of ctx.
				}
			})
		}
		_ = tick.Wait(ctx, pause)
	}
}
