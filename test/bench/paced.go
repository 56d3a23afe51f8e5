package main

import (
	"context"
	"fmt"
	"strconv"
	"time"
)

// pacedTurn is the result of a load with a fixed rate.
type pacedTurn struct{ pgbenchRun }

func (t pacedTurn) p(share float64) float64 { return millis(percentile(t.latencies, share)) }

func (t pacedTurn) String() string {
	return fmt.Sprintf("%d transactions, p50 %.2f ms, p90 %.2f ms, p99 %.2f ms; p99 of the schedule lag, which is left out, %.2f ms",
		len(t.latencies), t.p(0.5), t.p(0.9), t.p(0.99), millis(percentile(t.lags, 0.99)))
}

// pacedTurns are those of one contender.
type pacedTurns []pacedTurn

// p returns the median of the turns' percentiles, in milliseconds.
func (turns pacedTurns) p(share float64) float64 {
	var all []float64
	for _, t := range turns {
		all = append(all, t.p(share))
	}
	return median(all)
}

// paced runs a workload at a fixed rate, in new sessions. A latency counts from the moment at which pgbench sent the
// transaction, and not from the one for which it had scheduled it.
func (b *bench) paced(ctx context.Context, dsn, workload string, sessions, perSecond int, warmUp, lasts time.Duration) (pacedTurn, error) {
	r, err := b.pgbenchAfter(ctx, dsn, workload, sessions, int(warmUp.Seconds()), int(lasts.Seconds()), rateOption, strconv.Itoa(perSecond))
	for i, lag := range r.lags {
		r.latencies[i] -= lag
	}
	return pacedTurn{r}, err
}
