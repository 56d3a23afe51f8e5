package shard

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/replay"
	"quorate/sidecar/cluster"
	"quorate/sidecar/host/config"
	"quorate/sidecar/shard/seeding"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/diagnosis"
	"quorate/sidecar/status/health"
)

// Status returns the state of this region and, with all, of the others.
func (s *Shard) Status(ctx context.Context, all bool) admin.ClusterStatus {
	return s.withArrears(s.others.Status(ctx, s.RegionStatus(), s.set.clusterID, s.group.Status().Membership, all))
}

// LatestStatus is Status with what the other regions answered last.
func (s *Shard) LatestStatus() admin.ClusterStatus {
	return s.withArrears(s.others.Latest(s.RegionStatus(), s.group.Status().Membership))
}

// RegionStatus implements cluster.Serving: it returns the state of this region without
// asking any other.
func (s *Shard) RegionStatus() admin.RegionStatus {
	r, _ := s.Assess()
	return r
}

// Assess returns the state of this region with the problems that make up its Health.
func (s *Shard) Assess() (admin.RegionStatus, *health.Report) {
	st := s.group.Status()
	now := s.set.now()
	var known admin.RegionStatus // the fields that other parts than the shard fill in
	for _, annotate := range s.set.annotators {
		annotate(s.name, &known)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	r := admin.RegionStatus{
		Name: s.cfg.Region, Reachable: true, ReplicaID: st.ID, State: string(s.role.state),
		Ballot: st.Ballot, Base: st.Base, Chosen: st.Chosen, Applied: s.role.applied, Incarnation: s.database.Incarnation(), Void: st.Void,
		Durable: s.role.durable, FeedNext: known.FeedNext, LogBytes: uint64(s.space.disk.Bytes()), Discarded: known.Discarded,
		LogLevel: known.LogLevel, LogLevelMax: catalog.LevelMax,
		Decoding: s.set.decoding(), Unfit: known.Unfit, IndexBuilds: known.IndexBuilds,
		Comparison: known.Comparison, Liveness: known.Liveness, LogHolds: s.space.logHolds(), LogRoom: s.space.room.own.Load(), Databases: known.Databases,
	}
	r.StandsStill = s.session != nil && s.session.replays.StandsStill()
	r.Lag = s.ownLag(r.StandsStill, time.Now())
	r.Drained = s.cfg.Record().Drained(s.cfg.Region)
	r.LagSlots = uint64(st.Chosen - min(st.Chosen, s.role.applied))
	r.CaughtUp = s.caughtUp(time.Now()) && s.readable()
	if s.onlyLog() { // there is nothing to apply
		r.Applied, r.Lag, r.LagSlots, r.CaughtUp = 0, 0, 0, st.Leader != 0
	} else if s.IsMain() { // main answers for the whole region
		r.CaughtUp = r.CaughtUp && s.set.othersCaughtUp(time.Now())
	}
	switch st.Role {
	case paxosgroup.Leader:
		r.Role = admin.RoleLeader
		if st.LeaseUntil > now {
			r.LeaseLeft = st.LeaseUntil.Sub(now)
			r.Writable = s.role.open && s.role.proposing == st.Ballot
			if r.Writable {
				r.WritableFor = time.Since(s.role.openSince)
			}
		}
	case paxosgroup.Candidate:
		r.Role = admin.RoleCandidate
	default:
		r.Role = admin.RoleFollower
	}
	r.Kind = cluster.MemberKind(paxosgroup.Learner) // the default: not in the membership yet
	for _, m := range st.Membership.Members {
		if m.ID == st.ID {
			r.Kind = cluster.MemberKind(m.Kind)
			switch m.Kind {
			case paxosgroup.Learner:
				r.Role = admin.RoleLearner
			case paxosgroup.Witness:
				r.Role = admin.RoleWitness
			}
		}
		if m.ID == st.Leader {
			r.Leader = m.Region
		}
	}
	r.Electing = electing(st, now, time.Since(s.set.begun), s.cfg.Current().Consensus.LeaseDuration)
	if s.cfg.Own().IsGateway() && r.Kind == config.KindLearner {
		r.Kind, r.Role = config.KindGateway, admin.RoleGateway
	}
	found := s.problems(&r, st)
	r.Healthy, r.Health, r.Problems = found.Healthy(), found.String(), found.Kinds()
	// This follows the problems, because HEALTH names the missing leader, and must not blame replay.
	if !s.onlyLog() && s.Apart() {
		r.Lag = max(r.Lag, leaderlessLag(st, now, s.cfg.Current().Consensus.LeaseDuration))
	}
	return r, found
}

// readable reports whether clients can read what was applied. The caller holds mu.
func (s *Shard) readable() bool {
	switch s.role.state {
	case admin.StateStarting, admin.StateSeeding, admin.StateRepairing:
		return false
	}
	return !s.database.Blocked()
}

// Alone reports whether no other region has a database that could replace this one.
func (s *Shard) Alone() bool { return cluster.DatabasesOf(s.group.Status().Membership) == 1 }

// LowestBase implements Serving: where this region's log begins.
func (s *Shard) LowestBase() (paxosgroup.Base, error) {
	return s.group.BaseAt(s.group.Status().Base)
}

// FindForOperator is Find with an error that callers compare: admin.ErrUnknownShard.
func (set *Set) FindForOperator(name string) (*Shard, error) {
	x, err := set.Find(name)
	if err != nil {
		return nil, fmt.Errorf("%w: %q; paxosctl shard list names them", admin.ErrUnknownShard, name)
	}
	return x, nil
}

// StatusFor returns the state of the log that orders the commits of a shard, which is
// main's while the shard is folded.
func (set *Set) StatusFor(ctx context.Context, name string, all bool) (admin.ClusterStatus, error) {
	x, err := set.FindForOperator(name)
	if err != nil {
		return admin.ClusterStatus{}, err
	}
	set.mu.Lock()
	main, apart := set.main, x.Apart()
	set.mu.Unlock()
	if !apart {
		x = main
	}
	st := x.Status(ctx, all)
	if x != main {
		st.Shard = x.name
	}
	return st, nil
}

// showDisk returns a command that shows how full the disks of the log are.
func (s *Shard) showDisk() string {
	return "df -h " + strings.Join(s.cfg.Log.Directories(), " ")
}

// leaderWithin is how long a sidecar that starts may need to hear of the leader.
const leaderWithin = 3 * time.Second

// leaderlessShown is how many shards without a leader are named.
const leaderlessShown = 3

// neverLed reports whether the shard has a log of its own in which no term was opened. A witness does
// not read terms, and leaves that to the other regions. The caller holds mu.
func (s *Shard) neverLed() bool {
	return !s.set.main.onlyLog() && s.Apart() && s.view.term.ballot.IsZero()
}

// problems returns everything that is wrong now. The caller holds mu.
func (s *Shard) problems(r *admin.RegionStatus, st paxosgroup.Status) *health.Report {
	p := s.set.health.Report(s.name, time.Now())
	p.Add(health.ReplayStopped, health.Of(s.stops.tellHalt(r), "paxosctl replay list"))
	if s.IsMain() {
		var leaderless []string
		for _, other := range s.set.known[1:] {
			if h := &other.stops.halt; h.Stop != nil {
				p.Add(health.ShardStopped, health.Of(fmt.Sprintf("shard %s: %s", other.name, strings.TrimSuffix(h.Stop.Problem+"; "+h.Aid, "; ")), "paxosctl replay list"))
			}
			if other.neverLed() {
				leaderless = append(leaderless, other.name)
			}
		}
		if n := len(leaderless); n > leaderlessShown {
			p.Add(health.ShardNeverLed, health.Of(fmt.Sprintf("shards %s and %s have no leader yet", strings.Join(leaderless[:leaderlessShown], ", "),
				diagnosis.Counted(n-leaderlessShown, "other")), health.ShowLog))
		} else {
			for _, name := range leaderless {
				p.Add(health.ShardNeverLed, health.Of(fmt.Sprintf("shard %s has no leader yet", name), health.ShowLog))
			}
		}
	}
	room := seeding.Mebibytes(float64(s.cfg.Log.SegmentBytes))
	switch full, low := s.space.reportedRoom(); {
	case full:
		p.Add(health.LogDiskFull, health.Of(
			"the disk of "+s.cfg.Log.Where()+" is full: this region neither votes nor leads until "+room+" are free there; it then continues by itself", s.showDisk()))
	case low:
		p.Add(health.LogDiskFull, health.Of(
			"the disk of "+s.cfg.Log.Where()+" has no room for the next file of the log: free "+room+", or this region soon neither votes nor leads", s.showDisk()))
	}
	switch {
	case r.Role == admin.RoleLeader && s.awaited(st.Chosen) != "": // it applies the log before it opens its term, so it has no lease yet
	case r.Role == admin.RoleLeader && r.Electing: // its first grants are on their way
	case r.Role == admin.RoleLeader && r.LeaseLeft == 0 && s.role.state != admin.StateDemoting: // a leader that is handing over has given up its lease already
		p.Add(health.NoLeader, health.Of("no quorum of regions answers: writes wait", health.ShowLog))
	case (r.Role == admin.RoleCandidate || r.Leader == "") && time.Since(s.set.begun) < leaderWithin:
		p.Add(health.NoLeader, health.Of("the sidecar has just started, and knows no leader yet", health.FollowStatus))
	case r.Role == admin.RoleCandidate || r.Leader == "":
		p.Add(health.NoLeader, health.Of(s.others.Leaderless(), health.ShowLog))
	}

	if s.IsMain() && r.State == admin.StateStarting && !s.onlyLog() {
		p.Add(health.Starting, health.Of("the region is starting, and cannot take over from the leader yet", health.FollowStatus))
	}
	if r.Drained {
		p.Add(health.Drained, health.Of("the region is drained", "paxosctl member undrain "+s.cfg.Region))
	}
	p.Add(health.Promoting, health.Of(s.awaited(st.Chosen), health.FollowStatus))
	if len(s.cfg.Current().RemoteApplyRegions) > 0 && s.set.severalLogs() {
		p.Add(health.RemoteApply, health.Of("remote_apply_regions has no effect beside shards: take it out of region.yaml in every region",
			"paxosctl cluster set remote_apply_regions= # if the cluster has a record"))
	}
	if s.role.held {
		p.Add(health.ReplayHeld, health.Of(heldForImage, health.FollowStatus))
	}
	if s.session != nil {
		p.Add(health.ReplayBlocked, health.Of(heldUp(s.session.replays.Blocker(), s.cfg.Replay.MaxLag)))
	}
	p.Add(health.ReplayLag, health.Of(s.slowed(r.Lag)))
	if keeper := s.others.Keeper(); keeper != nil {
		p.Add(health.Certificate, health.Of(keeper.Problem(time.Now()), fmt.Sprintf("paxosctl cert renew --ca-dir ca %s/%[1]s.crt", s.cfg.Region)))
	}
	if r.Role == admin.RoleLeader {
		others := s.followers(st)
		p.Add(health.NoFollowerLeft, health.Of(others.stranded()))
		p.Add(health.FollowersBehind, health.Of(others.slowFailover(), health.FollowStatus))
		p.Add(health.FollowersBehind, health.Of(others.behind(s.cfg.Replay.MaxLag), health.FollowStatus))
		_, changes := cluster.WantedMembership(s.cfg, st.Membership)
		joining := cluster.Joining(s.cfg, st.Membership)
		switch {
		case st.Membership.Record != "" && joining == "": // the leader follows a record by itself
		case len(changes) > 0 && joining != "":
			p.Add(health.Membership, health.Of("region "+joining+" gets its vote when it has caught up", health.FollowStatus))
		case len(changes) > 0:
			p.Add(health.Membership, health.Of("region.yaml differs from the cluster's membership; to apply it, run paxosctl member apply: "+strings.Join(changes, ", "),
				"paxosctl member apply --dry-run && paxosctl member apply"))
		}
	}
	return p
}

// shardMetrics exports the state of each shard, main too.
type shardMetrics struct{ set *Set }

// Metrics collects the state of each shard. It may be used when Join has returned.
func (set *Set) Metrics() prometheus.Collector { return shardMetrics{set} }

var (
	shardWritableDesc = prometheus.NewDesc("quorate_shard_writable", "1: this region takes the writes of the shard.", []string{"shard"}, nil)
	shardChosenDesc   = prometheus.NewDesc("quorate_shard_chosen_slot", "Highest slot of the shard's log that this region knows to be chosen.",
		[]string{"shard"}, nil)
	shardAppliedDesc = prometheus.NewDesc("quorate_shard_applied_slot", "Slot up to which this region's database has the shard's log.", []string{"shard"}, nil)
	shardLagDesc     = prometheus.NewDesc("quorate_shard_replay_lag_seconds", "Age of the oldest commit in the shard's log that this region's database lacks, "+
		"or the time that replay needs to catch up if that is longer.", []string{"shard"}, nil)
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
		for d, v := range map[*prometheus.Desc]float64{shardWritableDesc: writable, shardChosenDesc: float64(r.Chosen), shardAppliedDesc: float64(r.Applied),
			shardLagDesc: r.Lag.Seconds()} {
			out <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v, s.name)
		}
	}
}

// ReplayStats returns the totals of replay over all shards.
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
