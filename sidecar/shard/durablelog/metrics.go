package durablelog

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"quorate/paxosgroup/runner"
)

// The name and the help text of the metric that a sidecar also serves when its log cannot be opened.
const (
	DamagedMetric = "quorate_log_damaged"
	DamagedHelp   = "1: the log does not return what was written to it, and this region neither votes nor replicates."
)

// RegisterMetrics exports metrics of the log and its consensus group.
func RegisterMetrics(reg *prometheus.Registry, log Log, run *runner.Runner, group *runner.Group) {
	f := promauto.With(reg)
	counter := func(name, help string, v func() float64) {
		f.NewCounterFunc(prometheus.CounterOpts{Name: name, Help: help}, v)
	}
	counter("quorate_log_flushes_total", "Flushes of the durable log.", func() float64 { return float64(log.Stats().Flushes) })
	counter("quorate_log_records_total", "Records written to the durable log.", func() float64 { return float64(log.Stats().Records) })
	counter("quorate_log_bytes_total", "Bytes written to the durable log.", func() float64 { return float64(log.Stats().Bytes) })
	gauge := func(name, help string, v func() float64) {
		f.NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: help}, v)
	}
	gauge("quorate_log_base_slot", "The log begins after this slot.", func() float64 { return float64(group.Status().Base) })
	gauge("quorate_log_segments", "Files of the durable log, each of log.segment_bytes.", func() float64 { return float64(log.Stats().Segments) })
	gauge("quorate_log_full", "1: the log disk is full, and this region accepts nothing; 0.5: it has no room for the log's next file; 0: it has.", func() float64 {
		switch full, low := Room(log, MainGroup); {
		case full:
			return 1
		case low:
			return 0.5
		}
		return 0
	})
	gauge(DamagedMetric, DamagedHelp, func() float64 { return float64(min(log.Stats().Damaged, 1)) })
	counter("quorate_entries_total", "Log entries delivered since the start.", func() float64 { return float64(run.Stats().Delivered) })
	counter("quorate_void_entries_total", "Void log entries delivered since the start.", func() float64 { return float64(group.Status().Void) })
	counter("quorate_openings_total", "Terms that this region opened since start.", func() float64 { return float64(group.Status().Openings) })
	counter("quorate_opening_seconds_total", "Time from candidacy until the term's opening entry was chosen, over all terms that this region opened.", func() float64 { return group.Status().OpeningTotal.Seconds() })
	counter("quorate_put_off_messages_total", "Messages dropped because the log disk was full or too slow.", func() float64 { return float64(run.Stats().Unstored) })
	counter("quorate_wall_clock_ahead_total", "Times that the wall clock jumped ahead of the boot clock; a leader then gives up its lease.", func() float64 { return float64(run.Stats().MissedTimes) })
	counter("quorate_wall_clock_set_back_total", "Times that the wall clock was set back.", func() float64 { return float64(run.Stats().SetBack) })
	reg.MustRegister(batchSizes{run})
}

// batchSizes exports how many entries are accepted, and flushed, together.
type batchSizes struct{ run *runner.Runner }

var batchDesc = prometheus.NewDesc("quorate_batch_entries", "Entries accepted together, sharing one flush.", nil, nil)

// Describe implements prometheus.Collector.
func (batchSizes) Describe(out chan<- *prometheus.Desc) { out <- batchDesc }

// Collect implements prometheus.Collector.
func (b batchSizes) Collect(out chan<- prometheus.Metric) {
	st := b.run.Stats()
	buckets, count := make(map[float64]uint64), uint64(0)
	for i, n := range st.BatchSizes {
		count += n
		if i < runner.BatchBuckets-1 { // the last bucket has no upper bound
			buckets[float64(uint64(1)<<i)] = count
		}
	}
	out <- prometheus.MustNewConstHistogram(batchDesc, count, float64(st.Accepted), buckets)
}
