package sidecar

import (
	"github.com/prometheus/client_golang/prometheus"

	"quorate/sidecar/host/credentials"
)

// tlsMetrics exports whether the ports require certificates, and when this region's expires.
type tlsMetrics struct{ keeper *credentials.Keeper }

var (
	tlsDesc     = prometheus.NewDesc("quorate_tls", "1: the sidecar's ports require certificates; 0: they answer anyone who can reach them.", nil, nil)
	expiresDesc = prometheus.NewDesc("quorate_certificate_expires_timestamp_seconds", "When this region's certificate expires, in seconds since 1970.", nil, nil)
)

// Describe implements prometheus.Collector.
func (tlsMetrics) Describe(out chan<- *prometheus.Desc) { out <- tlsDesc; out <- expiresDesc }

// Collect implements prometheus.Collector.
func (m tlsMetrics) Collect(out chan<- prometheus.Metric) {
	if m.keeper == nil {
		out <- prometheus.MustNewConstMetric(tlsDesc, prometheus.GaugeValue, 0)
		return
	}
	out <- prometheus.MustNewConstMetric(tlsDesc, prometheus.GaugeValue, 1)
	out <- prometheus.MustNewConstMetric(expiresDesc, prometheus.GaugeValue, float64(m.keeper.Expires().Unix()))
}
