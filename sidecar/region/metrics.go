package region

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"quorate/replication/capture"
	"quorate/replication/pgsession"
	"quorate/sidecar/status/health"
)

// metrics are the Prometheus metrics that admin does not derive from the status.
type metrics struct {
	commitSeconds prometheus.Histogram
	notWaiting    prometheus.Counter
	healed        prometheus.Counter
	holdups       prometheus.Counter
	decodedAgain  *prometheus.CounterVec
}

func newMetrics(reg prometheus.Registerer) *metrics {
	f := promauto.With(reg)
	decodedAgain := f.NewCounterVec(prometheus.CounterOpts{
		Name: "quorate_large_transactions_decoded_again_total",
		Help: "Times that this region gave up sending large transactions while they ran, and had the server decode them again at their commit.",
	}, []string{"reason"})
	for _, reason := range capture.Reasons {
		decodedAgain.WithLabelValues(string(reason))
	}
	return &metrics{
		decodedAgain: decodedAgain,
		commitSeconds: f.NewHistogram(prometheus.HistogramOpts{
			Name:    "quorate_commit_seconds",
			Help:    "Time from the capture of a local commit to its confirmation to PostgreSQL.",
			Buckets: prometheus.ExponentialBuckets(0.0005, 2, 16),
		}),
		healed: f.NewCounter(prometheus.CounterOpts{
			Name: "quorate_replay_images_total",
			Help: "Times that this region's database was replaced by another region's image because replay had stopped.",
		}),
		holdups: f.NewCounter(prometheus.CounterOpts{
			Name: "quorate_large_transaction_holdups_total",
			Help: "Large transactions of this region behind which another commit waited for a second or more.",
		}),
		notWaiting: f.NewCounter(prometheus.CounterOpts{
			Name: "quorate_commits_not_waiting_seen_total",
			Help: "Local commits seen to return before they were confirmed. Checked twice a second: a sample, not a count.",
		}),
	}
}

// exportMetrics exports what the shards and their parts count themselves.
func (r *Region) exportMetrics(reg prometheus.Registerer) {
	f := promauto.With(reg)
	counter := func(name, help string, labels prometheus.Labels, v func() uint64) {
		f.NewCounterFunc(prometheus.CounterOpts{Name: name, Help: help, ConstLabels: labels}, func() float64 { return float64(v()) })
	}
	counter("quorate_replay_retries_total", "Batches of replay that were begun again: another session held a lock, or a row or a schema change did not go through at once.",
		nil, func() uint64 { return r.shards.ReplayStats().Retries })
	for _, reason := range pgsession.Reasons() {
		counter("quorate_ended_sessions_total", "Sessions of clients that the sidecar ended. The log has a line for each, with the same reason.",
			prometheus.Labels{"reason": reason.String()}, reason.Ended)
	}
	f.NewGaugeFunc(prometheus.GaugeOpts{Name: "quorate_no_follower_seedable", Help: "1 while this region leads, no other database follows, and re-seeding fails."}, r.main.NoFollowerSeedable)
	f.NewGaugeFunc(prometheus.GaugeOpts{Name: "quorate_unreplicated_databases", Help: "Other databases of this region's server that hold tables, which are closed to writes, or that could not be checked."},
		func() float64 { return float64(len(r.health.Current(health.OtherDatabases, time.Now()))) })
}
