package changefeed

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"quorate/replication/feed"
)

// exportMetrics exports the state of the feed. A region that publishes nothing reports no lag.
func (f *Feed) exportMetrics(reg prometheus.Registerer) {
	auto := promauto.With(reg)
	fold := func(step func(value float64, status feed.Status) float64) func() float64 {
		return func() (value float64) {
			_, statuses := f.state()
			for _, status := range statuses {
				value = step(value, status)
			}
			return value
		}
	}
	auto.NewGaugeFunc(prometheus.GaugeOpts{Name: "quorate_feed_interrupted", Help: "1: this region cannot publish the change feed of a shard that it leads, or its NATS server does not start or takes no part."},
		func() float64 {
			server, statuses := f.state()
			interrupted := server.err != nil || f.trouble(server) != ""
			for _, status := range statuses {
				interrupted = interrupted || !status.Interrupted.IsZero()
			}
			if interrupted {
				return 1
			}
			return 0
		})
	auto.NewGaugeFunc(prometheus.GaugeOpts{Name: "quorate_feed_lag_seconds", Help: "Age of the oldest commit that this region has yet to publish, or the duration of the feed's interruption."},
		fold(func(lag float64, s feed.Status) float64 { return max(lag, s.Lag(time.Now()).Seconds()) }))
	auto.NewCounterFunc(prometheus.CounterOpts{Name: "quorate_feed_gaps_total", Help: "Stretches of the log that were cut before the change feed had published them, or deleted before a consumer had read them."},
		fold(func(sum float64, s feed.Status) float64 { return sum + float64(s.Gaps) }))
	auto.NewCounterFunc(prometheus.CounterOpts{Name: "quorate_feed_published_total", Help: "Messages of the change feed that NATS has acknowledged."},
		fold(func(sum float64, s feed.Status) float64 { return sum + float64(s.Published) }))
}
