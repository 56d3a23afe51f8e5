package links

import (
	"context"
	"fmt"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"quorate/sidecar/host/config"
	"quorate/sidecar/host/fixes"
	"quorate/sidecar/host/link"
	"quorate/sidecar/status/health"
	"quorate/tick"
)

// Watch reports on the links from this region to the others.
type Watch struct {
	Region *config.Config // of this region
	Dialer *link.Dialer
}

// each calls do for every other region.
func (w Watch) each(do func(config.Region, link.State)) {
	for _, r := range w.Region.Current().Regions {
		if r.Name != w.Region.Region {
			do(r, w.Dialer.State(r.Peer))
		}
	}
}

// Run samples the links, and keeps their problems on a board, until ctx ends.
func (w Watch) Run(ctx context.Context, board *health.Board) error {
	for tick.Wait(ctx, link.SampleEvery) == nil {
		w.Dialer.Sample(time.Now())
		var problems []health.Problem
		w.each(func(r config.Region, s link.State) {
			if text, fix := trouble(r, s, w.Region.Current().Consensus.LeaseDuration); text != "" {
				problems = append(problems, health.Of(text, fix))
			}
		})
		board.Set(health.Network, problems...)
	}
	return nil
}

const (
	// lossTold is the share of lost packets that is worth a note under BBR, which copes with less.
	lossTold = 0.02
	// lossToldWithoutBBR leaves cubic about 7 Mbit/s at a round trip of 60 ms.
	lossToldWithoutBBR = 0.001
	// loopbackRoundTrip is more than a packet takes within one machine, where no link is to blame.
	loopbackRoundTrip = 100 * time.Microsecond

	loadBBR = string(fixes.LoadBBR)
)

// trouble says what is wrong with a link, and gives a command that mends or shows it. The text is empty for a sound link.
func trouble(to config.Region, s link.State, lease time.Duration) (text, fix string) {
	name, show := "the link to region "+to.Name, "ss -tin dst "+to.Peer
	advice := ""
	if s.Full && lease < leaseFor(s.Rate) {
		advice = fmt.Sprintf(" (at this rate a large transaction can cause an election, unless consensus.lease_duration is %v)", leaseFor(s.Rate))
	}
	switch {
	case s.DropsLarge:
		return name + " drops large packets and carries small ones: lower the MTU of this machine's route to it", show
	case s.RoundTrip < loopbackRoundTrip:
	case s.Loss >= lossToldWithoutBBR && s.Algorithm != link.BBR:
		return fmt.Sprintf("%s loses %.1f %% of its packets and carries %s, with %s for congestion control: load BBR, which losses slow far less%s",
			name, 100*s.Loss, megabits(s.Rate), s.Algorithm, advice), loadBBR
	case advice != "":
		return fmt.Sprintf("%s is full at %s%s", name, megabits(s.Rate), advice), fmt.Sprint("paxosctl cluster set consensus.lease_duration=", leaseFor(s.Rate))
	case s.Full && s.Loss >= lossTold:
		return fmt.Sprintf("%s is full at %s, and loses %.1f %% of its packets", name, megabits(s.Rate), 100*s.Loss), show
	case s.Full:
		return fmt.Sprintf("%s is full at %s", name, megabits(s.Rate)), show
	case s.Loss >= lossTold:
		return fmt.Sprintf("%s loses %.1f %% of its packets", name, 100*s.Loss), show
	}
	return "", ""
}

const (
	// narrowRate is what a link of 2 Mbit/s delivers at least, in bytes a second. The default lease is tested there.
	narrowRate = 1.5e6 / 8
	// narrowLease suits half of that rate, and the narrowest links get narrowLeaseMax.
	narrowLease, narrowLeaseMax = 3 * time.Second, 24 * time.Second
)

// leaseFor returns the lease that outlasts the losses which a large transaction causes on a link with some rate, or 0 if
// the link is not narrow. It doubles whenever the rate halves.
func leaseFor(bytesPerSecond float64) (lease time.Duration) {
	for enough := narrowRate; bytesPerSecond < enough && lease < narrowLeaseMax; enough /= 2 {
		lease = max(2*lease, narrowLease)
	}
	return lease
}

func megabits(bytesPerSecond float64) string { return fmt.Sprintf("%.1f Mbit/s", bytesPerSecond*8/1e6) }

func describe(name, help string) *prometheus.Desc {
	return prometheus.NewDesc(name, help, []string{"peer_region"}, nil)
}

var series = []struct {
	desc  *prometheus.Desc
	kind  prometheus.ValueType
	value func(link.State) float64
}{
	{describe("quorate_link_sent_bytes_total", "Bytes that the other region has acknowledged, on the connections that this region has opened."),
		prometheus.CounterValue, func(s link.State) float64 { return float64(s.SentBytes) }},
	{describe("quorate_link_received_bytes_total", "Bytes that have arrived on these connections."),
		prometheus.CounterValue, func(s link.State) float64 { return float64(s.ReceivedBytes) }},
	{describe("quorate_link_segments_total", "TCP segments with data that were sent on these connections."),
		prometheus.CounterValue, func(s link.State) float64 { return float64(s.Segments) }},
	{describe("quorate_link_retransmitted_segments_total", "TCP segments that were sent again on these connections."),
		prometheus.CounterValue, func(s link.State) float64 { return float64(s.Retransmitted) }},
	{describe("quorate_link_full", "1: data has waited for the link during most of the last 15 s."),
		prometheus.GaugeValue, func(s link.State) float64 { return number(s.Full) }},
	{describe("quorate_link_bbr", "1: the connections use BBR for congestion control."),
		prometheus.GaugeValue, func(s link.State) float64 { return number(s.Algorithm == link.BBR) }},
}

func number(b bool) float64 {
	if b {
		return 1
	}
	return 0
}

// Describe implements prometheus.Collector.
func (Watch) Describe(out chan<- *prometheus.Desc) {
	for _, m := range series {
		out <- m.desc
	}
}

// Collect implements prometheus.Collector.
func (w Watch) Collect(out chan<- prometheus.Metric) {
	w.each(func(r config.Region, s link.State) {
		for _, m := range series {
			out <- prometheus.MustNewConstMetric(m.desc, m.kind, m.value(s), r.Name)
		}
	})
}
