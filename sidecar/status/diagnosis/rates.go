package diagnosis

import (
	"context"
	"fmt"
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"

	"quorate/sidecar/status/diagnosis/diagnosispb"
	"quorate/sidecar/status/fanout"
)

const (
	rateEvery = time.Minute
	ratesKept = 11 // readings of a clock, so that the oldest is ten minutes old
)

// Rates watches whether the clocks of other regions run faster or slower than this
// one's. Leases tolerate any offset between clocks, but only a small difference between
// their rates.
type Rates struct {
	tolerated int64 // in parts per million

	mu       sync.Mutex
	readings map[string][]reading // by region, oldest first, all of one start of its sidecar
}

// NewRates returns a Rates that reports larger differences than the tolerated one, in
// parts per million.
func NewRates(tolerated int64) *Rates {
	return &Rates{tolerated: tolerated, readings: map[string][]reading{}}
}

// Watch asks the other regions for the time until ctx ends.
func (r *Rates) Watch(ctx context.Context, others func() map[string]grpc.ClientConnInterface) error {
	tick := time.NewTicker(rateEvery)
	defer tick.Stop()
	for {
		conns := others()
		fanout.Tell(ctx, slices.Collect(maps.Keys(conns)), AnswerWithin, func(ctx context.Context, region string) {
			if now, err := readClocks(ctx, conns[region]); err == nil { // others report a region that does not answer
				r.add(region, now)
			}
		})
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
	}
}

func (r *Rates) add(region string, now reading) {
	r.mu.Lock()
	defer r.mu.Unlock()
	kept := r.readings[region]
	if len(kept) > 0 && kept[0].process != now.process {
		kept = nil // its machine may have been restarted too, and then the clock began again
	}
	kept = append(kept, now)
	r.readings[region] = kept[max(0, len(kept)-ratesKept):]
}

// Findings returns the regions whose clocks run at another rate than that of this
// region, own, by more than is tolerated and could be an error of measurement.
func (r *Rates) Findings(own string) []*diagnosispb.Finding {
	r.mu.Lock()
	defer r.mu.Unlock()
	var found []*diagnosispb.Finding
	for _, region := range slices.Sorted(maps.Keys(r.readings)) {
		kept := r.readings[region]
		first, last := kept[0], kept[len(kept)-1]
		elapsed := float64(last.at.Sub(first.at))
		if elapsed <= 0 {
			continue
		}
		gained := last.boot.From(first.boot)
		ppm, within := 1e6*float64(gained.Ahead)/elapsed, 1e6*float64(gained.Error)/elapsed
		if math.Abs(ppm)-within > float64(r.tolerated) {
			found = append(found, &diagnosispb.Finding{Severity: SeverityError, Region: own, Check: "clock_rate", Fix: "timedatectl timesync-status; chronyc tracking",
				Problem: fmt.Sprintf("the clock of %s runs at another rate than the one here, by %+.0f ± %.0f parts per million, and leases tolerate %d (consensus.clock_drift_ppm_max)", region, ppm, within, r.tolerated)})
		}
	}
	return found
}
