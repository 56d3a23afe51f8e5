package shard

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"quorate/replication/feed"
	"quorate/replication/replay"
)

// metrics are the Prometheus metrics that admin does not derive from the status.
type metrics struct {
	commitSeconds prometheus.Histogram
	applied       prometheus.Counter
	notWaiting    prometheus.Counter
	stopped       prometheus.Counter
	healed        prometheus.Counter
}

func newMetrics(reg prometheus.Registerer) *metrics {
	f := promauto.With(reg)
	return &metrics{
		commitSeconds: f.NewHistogram(prometheus.HistogramOpts{
			Name:    "quorate_commit_seconds",
			Help:    "Time from the capture of a local commit to its confirmation to PostgreSQL.",
			Buckets: prometheus.ExponentialBuckets(0.0005, 2, 16),
		}),
		applied: f.NewCounter(prometheus.CounterOpts{
			Name: "quorate_replayed_transactions_total",
			Help: "Transactions of other regions applied to this region's database.",
		}),
		stopped: f.NewCounter(prometheus.CounterOpts{
			Name: "quorate_replay_stops_total",
			Help: "Times that replay stopped at an entry that it could not apply to this region's database.",
		}),
		healed: f.NewCounter(prometheus.CounterOpts{
			Name: "quorate_replay_images_total",
			Help: "Times that this region's database was replaced by another region's image because replay had stopped.",
		}),
		notWaiting: f.NewCounter(prometheus.CounterOpts{
			Name: "quorate_commits_not_waiting_seen_total",
			Help: "Local commits seen to return before they were confirmed. Checked twice a second: a sample, not a count.",
		}),
	}
}

// export exports what the shards and their parts count themselves.
func (s *Shard) export(reg prometheus.Registerer, deadlocksBroken func() uint64) {
	f := promauto.With(reg)
	counter := func(name, help string, labels prometheus.Labels, v func() uint64) {
		f.NewCounterFunc(prometheus.CounterOpts{Name: name, Help: help, ConstLabels: labels}, func() float64 { return float64(v()) })
	}
	counter("quorate_replay_retries_total", "Batches of replay that were begun again: another session held a lock, or a row or a schema change did not go through at once.",
		nil, func() uint64 { return s.replayStats().Retries })
	const ended, help = "quorate_ended_sessions_total", "Sessions of clients that the sidecar ended, by what they did: blocked replay, called nextval where the region does not lead, or held a lock on a system catalog in COMMIT. Those that a change of leader ended are not counted."
	counter(ended, help, prometheus.Labels{"reason": "replay"}, func() uint64 { return s.replayStats().Terminated })
	counter(ended, help, prometheus.Labels{"reason": "nextval"}, s.endedDraws.Load)
	counter(ended, help, prometheus.Labels{"reason": "catalog_lock"}, deadlocksBroken)
	f.NewGaugeFunc(prometheus.GaugeOpts{Name: "quorate_no_follower_seedable", Help: "1 while this region leads, no other database follows, and re-seeding fails."}, s.noFollowerSeedable)
	f.NewGaugeFunc(prometheus.GaugeOpts{Name: "quorate_unreplicated_databases", Help: "Other databases of this region's server that hold tables, which are closed to writes, or that could not be checked."},
		func() float64 { return float64(s.databasesFound()) })
	s.exportFeed(reg)
	counter("quorate_feed_gaps_total", "Stretches of the log that were cut before the change feed had published them.", nil, func() uint64 { gaps, _ := s.feedCounts(); return gaps })
	counter("quorate_feed_published_total", "Messages of the change feed that NATS has acknowledged.", nil, func() uint64 { _, published := s.feedCounts(); return published })
}

// replayStats are those of all shards.
func (r *Region) replayStats() replay.Stats {
	r.mu.Lock()
	defer r.mu.Unlock()
	sum := r.replayed
	for _, s := range r.shards {
		if s.session != nil {
			sum = sum.Plus(s.session.replay.Stats())
		}
	}
	return sum
}

// feedCounts are the sums of all shards' publishers.
func (r *Region) feedCounts() (gaps, published uint64) {
	for _, s := range r.all() {
		status := s.feedStatus()
		gaps, published = gaps+status.Gaps, published+status.Published
	}
	return gaps, published
}

// feedStatus is that of the shard's publisher; zero if there is none.
func (s *Shard) feedStatus() feed.Status {
	s.mu.Lock()
	p := s.publisher
	s.mu.Unlock()
	if p == nil {
		return feed.Status{}
	}
	return p.Status()
}
