package console

import (
	"cmp"
	"math"
	"slices"
	"time"

	"quorate/sidecar/operator/console/consolepb"
	"quorate/tracing/recent"
)

const (
	rateWindow    = 3 * time.Second // of the rate and the latencies
	listedWindow  = time.Minute     // of the newest and the slowest commits
	listedMax     = 8
	latencyPoints = 200 // that a region sends at most
)

// activityOf summarises the commits that this region has confirmed.
func activityOf(shards map[string]*recent.Commits, now time.Time) *consolepb.ActivityReply {
	a := &consolepb.ActivityReply{}
	var latencies []int64
	for name, commits := range shards {
		inWindow, oldest := 0, time.Duration(0)
		complete := commits.ConfirmedSince(now.Add(-listedWindow), func(c recent.Confirmation) {
			age := max(now.Sub(c.At), 0)
			oldest = max(oldest, age)
			if age < rateWindow {
				inWindow++
				latencies = append(latencies, int64(c.Latency))
			}
			isNew := len(a.Newest) < listedMax || int64(age) < a.Newest[listedMax-1].AgeNs
			isSlow := len(a.Slowest) < listedMax || int64(c.Latency) > a.Slowest[listedMax-1].LatencyNs
			if isNew || isSlow {
				listed := &consolepb.Commit{Shard: name, Slot: uint64(c.Slot), LatencyNs: int64(c.Latency), AgeNs: int64(age)}
				a.Newest, a.Slowest = keepFirst(a.Newest, listed, byAge), keepFirst(a.Slowest, listed, bySlowness)
			}
		})
		window := rateWindow
		if !complete && oldest > 0 {
			window = min(window, oldest) // the shard commits more in a window than it remembers
		}
		a.PerSecond += float64(inWindow) / window.Seconds()
	}
	slices.Sort(latencies)
	points := min(len(latencies), latencyPoints)
	for i := range points {
		a.LatenciesNs = append(a.LatenciesNs, latencies[(i+1)*len(latencies)/points-1])
	}
	return a
}

func byAge(a, b *consolepb.Commit) int      { return cmp.Compare(a.AgeNs, b.AgeNs) }
func bySlowness(a, b *consolepb.Commit) int { return cmp.Compare(b.LatencyNs, a.LatencyNs) }

// keepFirst inserts an element into a sorted list, and keeps the first listedMax.
func keepFirst[T any](list []T, element T, order func(a, b T) int) []T {
	i, _ := slices.BinarySearchFunc(list, element, order)
	list = slices.Insert(list, i, element)
	return list[:min(len(list), listedMax)]
}

// activity is the recent commits of all regions that answered.
type activity struct {
	load
	Regions map[string]load `json:"regions"`
	Newest  []commit        `json:"newest"`
	Slowest []commit        `json:"slowest"`
}

type load struct {
	PerSecond float64  `json:"per_second"`
	P50MS     *float64 `json:"p50_ms"` // nil: no commits
	P99MS     *float64 `json:"p99_ms"`
}

type commit struct {
	Region    string  `json:"region"`
	Shard     string  `json:"shard"`
	Slot      uint64  `json:"slot"`
	LatencyMS float64 `json:"latency_ms"`
	AgeMS     float64 `json:"age_ms"`
}

func merge(regions map[string]*consolepb.ActivityReply) activity {
	a := activity{Regions: map[string]load{}, Newest: []commit{}, Slowest: []commit{}}
	var all []*consolepb.ActivityReply
	for region, r := range regions {
		all = append(all, r)
		a.Regions[region] = loadOf(r)
		view := func(c *consolepb.Commit) commit {
			return commit{region, c.GetShard(), c.GetSlot(), milliseconds(c.GetLatencyNs()), milliseconds(c.GetAgeNs())}
		}
		for _, c := range r.GetNewest() {
			a.Newest = keepFirst(a.Newest, view(c), func(a, b commit) int { return cmp.Compare(a.AgeMS, b.AgeMS) })
		}
		for _, c := range r.GetSlowest() {
			a.Slowest = keepFirst(a.Slowest, view(c), func(a, b commit) int { return cmp.Compare(b.LatencyMS, a.LatencyMS) })
		}
	}
	a.load = loadOf(all...)
	return a
}

// loadOf returns the rate and the latency of several regions together: each point of a
// region stands for an equal share of its commits.
func loadOf(regions ...*consolepb.ActivityReply) (l load) {
	type point struct {
		latency int64
		weight  float64
	}
	var points []point
	for _, r := range regions {
		l.PerSecond += r.GetPerSecond()
		for _, latency := range r.GetLatenciesNs() {
			points = append(points, point{latency, r.GetPerSecond() / float64(len(r.GetLatenciesNs()))})
		}
	}
	slices.SortFunc(points, func(a, b point) int { return cmp.Compare(a.latency, b.latency) })
	quantile := func(q float64) *float64 {
		left := q * l.PerSecond
		for _, p := range points {
			if left -= p.weight; left <= 1e-9*math.Abs(l.PerSecond) { // allows for rounding
				return new(milliseconds(p.latency))
			}
		}
		return nil
	}
	l.P50MS, l.P99MS = quantile(0.5), quantile(0.99)
	return l
}
