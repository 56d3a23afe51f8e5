package changefeed

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"quorate/replication/feed"
	"quorate/sidecar/cluster"
	"quorate/sidecar/host/config"
	"quorate/sidecar/host/fixes"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/diagnosis"
	"quorate/sidecar/status/health"
)

// lagLong is the lag from which HEALTH mentions the feed. JetStream takes up to 9 s to
// elect a leader.
const lagLong = 15 * time.Second

var showFeedLog = fixes.SearchLog.Text("change feed|nats")

// ReportHealth is a health.Source: it adds what is wrong with the feed of a shard; for main, of any
// shard. That is never a fault of the region, which serves clients all the same.
func (f *Feed) ReportHealth(shard string, now time.Time, r *health.Report) {
	if shard != admin.MainShard {
		r.Add(health.Feed, health.Of(describeLag(shard, f.status(shard), now), showFeedLog))
		return
	}
	server, statuses := f.state()
	if failure := f.store.failure(); failure != nil && !errors.Is(server.err, feed.ErrNoConversion) {
		r.Add(health.Feed, health.Of(failure.Error(), showFeedLog))
	}
	if obstacle := server.notCopied(); obstacle != "" {
		r.Add(health.FeedNotCopied, health.Of("only this region has the streams of the change feed, which are being copied: "+obstacle, showFeedLog))
	}
	if server.err != nil {
		r.Add(health.Feed, health.Of("the change feed does not run in this region: "+server.err.Error(), showFeedLog))
		return
	}
	if trouble := f.trouble(server); trouble != "" {
		r.Add(health.Feed, health.Of("the NATS server of this region takes no part in the change feed: "+trouble, showFeedLog))
	}
	var worst feed.Status
	for _, name := range slices.Sorted(maps.Keys(statuses)) {
		status := statuses[name]
		if status.Overtaken != "" {
			stream := feed.StreamName(f.cfg.Cluster, name)
			r.Add(health.Feed, health.Of(fmt.Sprintf("consumers of stream %s have lost changes to feed.max_bytes or feed.max_age: %s", stream, status.Overtaken), "nats consumer report "+stream))
		}
		if status.Lag(now) > worst.Lag(now) {
			worst, shard = status, name
		}
	}
	r.Add(health.Feed, health.Of(describeLag(shard, worst, now), showFeedLog))
}

// trouble returns what the embedded server has failed to prove; empty if nothing depends on it.
func (f *Feed) trouble(server serverState) string {
	if server.running == nil || f.leaves(f.cfg.Own()) {
		return ""
	}
	return f.watch.Trouble()
}

// describeLag returns HEALTH's text for a publisher; empty if it keeps up.
func describeLag(shard string, status feed.Status, now time.Time) string {
	lag := status.Lag(now).Round(time.Second)
	switch {
	case lag < lagLong:
		return ""
	case status.Err != nil:
		return fmt.Sprintf("the change feed of %s is interrupted and %v behind: %v", shard, lag, status.Err)
	}
	return fmt.Sprintf("the change feed of %s is %v behind", shard, lag)
}

// Weakness says what the embedded feed survives, if that is less than the database does.
// Only a region that publishes knows.
func (f *Feed) Weakness() (text, fix string) {
	state, statuses := f.state()
	server, replicas := state.running, statuses[admin.MainShard].Replicas
	if server == nil || replicas == 0 {
		return "", ""
	}
	var names []string
	for _, r := range f.cfg.FeedServers() {
		names = append(names, f.serverName(r.Name))
	}
	survives, err := server.Survives(names)
	if err != nil {
		return "cannot tell what the change feed survives: " + err.Error(), showFeedLog
	}
	return describeWeakness(f.cfg, min(survives, (replicas-1)/2), cluster.Durability(f.shards.Main().Group().Status().Membership))
}

// describeWeakness compares how many regions the feed and the database can lose.
func describeWeakness(cfg *config.Config, feedSurvives, databaseSurvives int) (text, fix string) {
	if feedSurvives >= databaseSurvives {
		return "", ""
	}
	text = fmt.Sprintf("the change feed survives the loss of %s, the database of %d: ", diagnosis.Counted(feedSurvives, "region"), databaseSurvives)
	servers := cfg.FeedServers()
	var without []string
	for _, r := range cfg.Current().Regions {
		if !slices.Contains(servers, r) && !r.IsGateway() {
			without = append(without, r.Name)
		}
	}
	switch {
	case len(without) > 0 && cfg.Record() != nil:
		return text + "no NATS route is known to " + strings.Join(without, ", "), "paxosctl member set " + without[0] + " --nats-route HOST:7463"
	case len(without) > 0:
		return text + "set regions[].nats_route of " + strings.Join(without, ", ") + " in every region, and restart the sidecars", fixes.CorrectConfig.Text()
	case feedSurvives == (feed.ReplicasFor(len(servers))-1)/2:
		return text + "a stream has five replicas at most, and needs a majority of them", fixes.ShowFile.Text("/usr/share/doc/quorate/docs/guides/subscribers.md")
	}
	return text + "a region's NATS server has not joined yet (each needs feed.enabled, this version, and room for feed.max_bytes), or a removed region's sidecar still runs", showFeedLog
}
