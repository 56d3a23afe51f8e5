package shard

import (
	"github.com/prometheus/client_golang/prometheus"

	"quorate/sidecar/shard/shardlog"
)

// holdMetrics exports the largest hold of each kind, over all shards.
type holdMetrics struct{ set *Set }

var (
	holdBytesDesc = prometheus.NewDesc("quorate_log_hold_bytes",
		"Bytes of this region's log that the largest hold of a kind keeps; 0: none keeps the log above log.keep_bytes.", []string{"kind"}, nil)
	holdAgeDesc = prometheus.NewDesc("quorate_log_hold_age_seconds", "Age of the oldest entry that such a hold keeps.", []string{"kind"}, nil)
)

// Describe implements prometheus.Collector.
func (holdMetrics) Describe(out chan<- *prometheus.Desc) {
	out <- holdBytesDesc
	out <- holdAgeDesc
}

// Collect implements prometheus.Collector.
func (m holdMetrics) Collect(out chan<- prometheus.Metric) {
	largest := make(map[shardlog.Kind]shardlog.Hold)
	for _, s := range *m.set.forEngine.Load() {
		for _, h := range s.space.Retention().Holds {
			largest[h.Kind] = shardlog.Hold{Bytes: max(h.Bytes, largest[h.Kind].Bytes), Age: max(h.Age, largest[h.Kind].Age)}
		}
	}
	for _, kind := range shardlog.Kinds {
		out <- prometheus.MustNewConstMetric(holdBytesDesc, prometheus.GaugeValue, float64(largest[kind].Bytes), string(kind))
		out <- prometheus.MustNewConstMetric(holdAgeDesc, prometheus.GaugeValue, largest[kind].Age.Seconds(), string(kind))
	}
}
