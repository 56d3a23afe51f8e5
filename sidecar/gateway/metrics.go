package gateway

import "github.com/prometheus/client_golang/prometheus"

// metrics are those of this region's gateway.
type metrics struct {
	refused *prometheus.CounterVec
	moved   prometheus.Counter
	kept    *prometheus.CounterVec
	notKept prometheus.Counter
}

// newMetrics also exports what the gateway counts anyway.
func newMetrics(r prometheus.Registerer, open func() int) *metrics {
	m := &metrics{
		refused: prometheus.NewCounterVec(prometheus.CounterOpts{Name: "quorate_gateway_refused_total",
			Help: "Connections to listen.postgres and listen.postgres_read that became no session, by SQLSTATE; empty: they did not speak the protocol."}, []string{"code"}),
	}
	m.moved = prometheus.NewCounter(prometheus.CounterOpts{Name: "quorate_gateway_moved_total",
		Help: "Sessions that continued in another region after a planned transfer of leadership."})
	m.kept = prometheus.NewCounterVec(prometheus.CounterOpts{Name: "quorate_gateway_kept_total",
		Help: "Sessions that continued with the next leader after a failover, by what became of their request: idle, resent, failed or committed."}, []string{"request"})
	for _, request := range []string{"idle", "resent", "failed", "committed"} {
		m.kept.WithLabelValues(request)
	}
	m.notKept = prometheus.NewCounter(prometheus.CounterOpts{Name: "quorate_gateway_not_kept_total",
		Help: "Sessions that ended with their server although they had not begun with keep_session = off. The log says why."})
	r.MustRegister(m.refused, m.moved, m.kept, m.notKept, prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: "quorate_gateway_sessions",
		Help: "Open sessions of clients that are connected to this region's gateway."}, func() float64 { return float64(open()) }))
	return m
}
