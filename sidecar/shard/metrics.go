package shard

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"quorate/replication/replay"
)

// shardMetrics exports the state of each shard, main too.
type shardMetrics struct{ set *Set }

// Metrics collects the state of each shard. It may be used when Join has returned.
func (set *Set) Metrics() prometheus.Collector { return shardMetrics{set} }

var (
	shardWritableDesc = prometheus.NewDesc("quorate_shard_writable", "1: this region takes the writes of the shard.", []string{"shard"}, nil)
	shardChosenDesc   = prometheus.NewDesc("quorate_shard_chosen_slot", "Highest slot of the shard's log that this region knows to be chosen.", []string{"shard"}, nil)
	shardAppliedDesc  = prometheus.NewDesc("quorate_shard_applied_slot", "Slot up to which this region's database has the shard's log.", []string{"shard"}, nil)
	shardLagDesc      = prometheus.NewDesc("quorate_shard_replay_lag_seconds", "Age of the oldest commit in the shard's log that this region's database lacks, or the time that replay needs to catch up if that is longer.", []string{"shard"}, nil)
)

// Describe implements prometheus.Collector.
func (shardMetrics) Describe(out chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{shardWritableDesc, shardChosenDesc, shardAppliedDesc, shardLagDesc} {
		out <- d
	}
}

// Collect implements prometheus.Collector.
func (m shardMetrics) Collect(out chan<- prometheus.Metric) {
	for _, s := range m.set.All() {
		r := s.RegionStatus()
		writable := 0.0
		if m.set.TakesWrites(s.name) {
			writable = 1
		}
		for d, v := range map[*prometheus.Desc]float64{shardWritableDesc: writable, shardChosenDesc: float64(r.Chosen), shardAppliedDesc: float64(r.Applied), shardLagDesc: r.Lag.Seconds()} {
			out <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v, s.name)
		}
	}
}

// ReplayStats are those of all shards.
func (set *Set) ReplayStats() replay.Stats {
	set.mu.Lock()
	defer set.mu.Unlock()
	sum := set.replayed
	for _, s := range set.running {
		if s.session != nil {
			sum = sum.Plus(s.session.replays.Stats())
		}
	}
	return sum
}

type replayMetrics struct{ applied, stopped, parentRounds prometheus.Counter }

func newReplayMetrics(reg prometheus.Registerer) replayMetrics {
	f := promauto.With(reg)
	return replayMetrics{
		applied: f.NewCounter(prometheus.CounterOpts{
			Name: "quorate_replayed_transactions_total",
			Help: "Transactions of other regions applied to this region's database.",
		}),
		stopped: f.NewCounter(prometheus.CounterOpts{
			Name: "quorate_replay_stops_total",
			Help: "Times that replay stopped at an entry that it could not apply to this region's database.",
		}),
		parentRounds: f.NewCounter(prometheus.CounterOpts{
			Name: "quorate_parent_waits_total",
			Help: "Times that this region caught up with main because a session missed the parent of a foreign key.",
		}),
	}
}
