package shard

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"quorate/replication/feed"
	"quorate/sidecar/cluster"
	"quorate/sidecar/config"
	"quorate/sidecar/diagnosis"
)

// feedServer is the state of this region's embedded NATS server.
type feedServer struct {
	running *feed.Server // nil: none runs
	err     error        // why it does not
}

// feedLagLong is the lag from which HEALTH mentions the feed. JetStream takes up to 9 s to
// elect a leader.
const feedLagLong = 15 * time.Second

const showFeedLog = "journalctl -u quorate --grep 'change feed|nats' -n 50"

// feedProblem returns what is wrong with the feed of this shard; for main, of any shard. It is
// never a fault of the region, which serves clients all the same. The caller holds mu.
func (s *Shard) feedProblem(now time.Time) (text, fix string) {
	if err := s.feedServer.err; err != nil {
		return "the change feed does not run in this region: " + err.Error(), showFeedLog
	}
	shards := []*Shard{s}
	if s.isMain() {
		shards = s.shards
	}
	var worst feed.Status
	name := ""
	for _, other := range shards {
		if other.publisher == nil {
			continue
		}
		if status := other.publisher.Status(); status.Lag(now) > worst.Lag(now) {
			worst, name = status, other.name
		}
	}
	return describeFeedLag(name, worst, now), showFeedLog
}

// describeFeedLag returns HEALTH's text for a publisher; empty if it keeps up.
func describeFeedLag(shard string, status feed.Status, now time.Time) string {
	lag := status.Lag(now).Round(time.Second)
	switch {
	case lag < feedLagLong:
		return ""
	case status.Err != nil:
		return fmt.Sprintf("the change feed of %s is interrupted and %v behind: %v", shard, lag, status.Err)
	}
	return fmt.Sprintf("the change feed of %s is %v behind", shard, lag)
}

// feedWeakness says what the embedded feed survives, if that is less than the database does.
// Only a region that publishes knows.
func (s *Shard) feedWeakness() (text, fix string) {
	s.mu.Lock()
	server := s.feedServer.running
	s.mu.Unlock()
	replicas := s.feedStatus().Replicas
	if server == nil || replicas == 0 {
		return "", ""
	}
	var names []string
	for _, r := range s.cfg.FeedServers() {
		names = append(names, s.feedServerName(r.Name))
	}
	survives, err := server.Survives(names)
	if err != nil {
		return "cannot tell what the change feed survives: " + err.Error(), showFeedLog
	}
	return describeFeedWeakness(s.cfg, min(survives, (replicas-1)/2), cluster.Durability(s.group.Status().Membership))
}

// describeFeedWeakness compares how many regions the feed and the database can lose.
func describeFeedWeakness(cfg *config.Config, feedSurvives, databaseSurvives int) (text, fix string) {
	if feedSurvives >= databaseSurvives {
		return "", ""
	}
	text = fmt.Sprintf("the change feed survives the loss of %s, the database of %d: ", diagnosis.Counted(feedSurvives, "region"), databaseSurvives)
	servers := cfg.FeedServers()
	var without []string
	for _, r := range cfg.Regions {
		if !slices.Contains(servers, r) {
			without = append(without, r.Name)
		}
	}
	switch {
	case len(without) > 0:
		return text + "set regions[].nats_route of " + strings.Join(without, ", ") + " in every region, and restart the sidecars", "sudoedit /etc/quorate/region.yaml"
	case feedSurvives == (feed.ReplicasFor(len(servers))-1)/2:
		return text + "a stream has five replicas at most, and needs a majority of them", "less /usr/share/doc/quorate/docs/feed.md"
	}
	return text + "a region's NATS server has not joined yet (each needs feed.enabled, this version, and room for feed.max_bytes), or a removed region's sidecar still runs", showFeedLog
}

// exportFeed exports the state of the feed. A region that publishes nothing reports no lag.
func (s *Shard) exportFeed(reg prometheus.Registerer) {
	f := promauto.With(reg)
	f.NewGaugeFunc(prometheus.GaugeOpts{Name: "quorate_feed_interrupted", Help: "1: this region cannot publish the change feed of a shard that it leads, or its NATS server does not start."},
		func() float64 {
			s.mu.Lock()
			down := s.feedServer.err != nil
			s.mu.Unlock()
			if down || slices.ContainsFunc(s.all(), func(s *Shard) bool { return !s.feedStatus().Interrupted.IsZero() }) {
				return 1
			}
			return 0
		})
	f.NewGaugeFunc(prometheus.GaugeOpts{Name: "quorate_feed_lag_seconds", Help: "Age of the oldest commit that this region has yet to publish, or the duration of the feed's interruption."},
		func() float64 {
			var lag time.Duration
			for _, s := range s.all() {
				lag = max(lag, s.feedStatus().Lag(time.Now()))
			}
			return lag.Seconds()
		})
}
