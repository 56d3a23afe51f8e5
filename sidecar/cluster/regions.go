package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/paxosgroup"
	"quorate/sidecar/cluster/sidecarpb"
	"quorate/sidecar/cluster/upgrade"
	"quorate/sidecar/host/config"
	"quorate/sidecar/host/credentials"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/fanout"
	"quorate/sidecar/status/health"
	"quorate/sidecar/status/liveness"
	"quorate/sidecar/status/outage"
)

// AnswerWithin bounds the wait for another region's answer.
const AnswerWithin = 700 * time.Millisecond

// Regions asks the other regions for their state, and keeps the last answers.
type Regions struct {
	clients *Clients
	cfg     *config.Config
	shard   string // that the states are about; empty: main

	mu   sync.Mutex
	last map[string]admin.RegionStatus // as they answered
	now  map[string]admin.RegionStatus // the same, or that they do not answer any more
	// tooOld has the refusal of each region that answers, but gets no entries because of its release.
	tooOld map[string]string
	lead   leading // the last that answered that it leads
	// unlisted is a region that refuses this one, because its list of regions lacks it; "": none does.
	unlisted string
	stale    bool // see Evidence.Ahead
}

// leading is a region that has answered that it leads and has a lease.
type leading struct {
	region  string
	at      time.Time
	removed bool // this region is no member there
}

// leadingFor is how long such an answer counts. The regions are asked about once a second.
const leadingFor = 3 * time.Second

// NewRegions returns a Regions that uses clients.
func NewRegions(cfg *config.Config, clients *Clients) *Regions {
	return &Regions{clients: clients, cfg: cfg, last: map[string]admin.RegionStatus{}, now: map[string]admin.RegionStatus{}, tooOld: map[string]string{}}
}

// Clients returns the connections to the other regions.
func (r *Regions) Clients() *Clients { return r.clients }

// Conn returns the connection to a region.
func (r *Regions) Conn(region string) (*grpc.ClientConn, error) { return r.clients.Conn(region) }

// Keeper returns this region's certificates; nil without TLS.
func (r *Regions) Keeper() *credentials.Keeper { return r.clients.Keeper() }

// In returns a Regions about another shard than main.
func (r *Regions) In(shard string) *Regions {
	return &Regions{clients: r.clients, cfg: r.cfg, shard: shard, last: map[string]admin.RegionStatus{}, now: map[string]admin.RegionStatus{}, tooOld: map[string]string{}}
}

func (r *Regions) ask(ctx context.Context, region string, clusterID uint64) (*sidecarpb.RegionReply, error) {
	if r.shard != "" {
		conn, err := r.Conn(region)
		if err != nil {
			return nil, err
		}
		return sidecarpb.NewShardsClient(conn).State(ctx, &sidecarpb.ShardStateRequest{ClusterId: clusterID, Shard: r.shard})
	}
	c, err := r.clients.Cluster(region)
	if err != nil {
		return nil, err
	}
	return c.Region(ctx, &sidecarpb.RegionRequest{ClusterId: clusterID})
}

// Ask returns the state of a region, or its last known state. clusterID is 0 before
// this region has joined.
func (r *Regions) Ask(ctx context.Context, region string, clusterID uint64) admin.RegionStatus {
	within, cancel := context.WithTimeout(ctx, AnswerWithin)
	defer cancel()
	reply, err := r.ask(within, region, clusterID)
	return r.noteUnlessAbandoned(ctx, region, clusterID, reply, err)
}

// noteUnlessAbandoned is note for a question of the caller with this context. A caller that has given up, as at a
// step-down, has learned nothing about the region. So only that caller is told of a missing answer.
func (r *Regions) noteUnlessAbandoned(caller context.Context, region string, clusterID uint64, reply *sidecarpb.RegionReply, err error) admin.RegionStatus {
	if err == nil || caller.Err() == nil {
		return r.note(region, clusterID, reply, err)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.unanswered(region, clusterID, err)
}

// note keeps a region's answer, and returns its state.
func (r *Regions) note(region string, clusterID uint64, reply *sidecarpb.RegionReply, err error) (s admin.RegionStatus) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if delete(r.tooOld, region); err == nil {
		if refusal := upgrade.CheckRelease(region, reply.LogLevelMax); refusal != nil {
			r.tooOld[region] = refusal.Error()
		}
	}
	removed := len(reply.GetMembers()) > 0 && !slices.Contains(reply.GetMembers(), r.cfg.Region)
	switch refuses := status.Code(err) == codes.PermissionDenied; {
	case refuses && r.unlisted == "": // the same is named as long as it refuses, so that HEALTH does not change
		r.unlisted = region
	case !refuses && r.unlisted == region:
		r.unlisted = ""
	}
	defer func() {
		r.now[region] = s
		if s.Leads() && s.LeaseLeft > 0 {
			r.lead = leading{region, time.Now(), removed}
		} else if r.lead.region == region {
			r.lead = leading{}
		}
	}()
	if err != nil {
		return r.unanswered(region, clusterID, err)
	}
	s = statusOf(reply)
	s.Name = region
	r.last[region] = s
	return s
}

// unanswered returns the last known state of a region that has not answered because of err. The caller holds mu.
func (r *Regions) unanswered(region string, clusterID uint64, err error) admin.RegionStatus {
	s := r.last[region]
	s.Name, s.Reachable, s.Healthy, s.CaughtUp, s.Writable, s.LeaseLeft = region, false, false, false, false, 0
	s.IndexBuilds, s.LogHolds = nil, nil
	s.Health, s.Problems = "does not answer: "+outage.Reason(err), health.Kinds{health.Unreachable}
	if s.SilentSince = r.now[region].SilentSince; s.SilentSince.IsZero() {
		s.SilentSince = time.Now().UTC()
	}
	if admin.ReasonOf(err).GetCode() == admin.ReasonJoining {
		s.Standing, s.SilentSince, s.Health = admin.StandingJoining, time.Time{}, status.Convert(err).Message()
		s.Problems = health.OfJoining(s.Health)
	}
	if clusterID == 0 {
		s.SilentSince = time.Time{}
		s.Health = "unknown, because the sidecar of region " + r.cfg.Region + " does not take part in the cluster: see its HEALTH"
	}
	return s
}

// errSilent is the error of an answer that has only the last known state of its region.
var errSilent = errors.New("the region does not answer")

// AskEach is Ask for several regions at once.
func (r *Regions) AskEach(ctx context.Context, regions []string, clusterID uint64) fanout.Answers[admin.RegionStatus] {
	return fanout.Ask(ctx, regions, fanout.OwnLimit, func(ctx context.Context, region string) (admin.RegionStatus, error) {
		s := r.Ask(ctx, region, clusterID)
		if !s.Reachable {
			return s, errSilent
		}
		return s, nil
	})
}

// AskAll asks the other regions for their states in several shards beside main, at once. An answer has a state for each
// of the shards.
func AskAll(ctx context.Context, clusterID uint64, shards []*Regions) fanout.Answers[[]admin.RegionStatus] {
	if len(shards) == 0 {
		return fanout.Answers[[]admin.RegionStatus]{}
	}
	return fanout.Ask(ctx, shards[0].cfg.Others(), fanout.OwnLimit, func(ctx context.Context, region string) ([]admin.RegionStatus, error) {
		return askAll(ctx, region, clusterID, shards)
	})
}

func askAll(ctx context.Context, region string, clusterID uint64, shards []*Regions) (states []admin.RegionStatus, silent error) {
	within, cancel := context.WithTimeout(ctx, AnswerWithin)
	defer cancel()
	var reply *sidecarpb.ShardStatesReply
	conn, err := shards[0].Conn(region)
	if err == nil {
		reply, err = sidecarpb.NewShardsClient(conn).States(within, &sidecarpb.ShardStatesRequest{ClusterId: clusterID})
	}
	states = make([]admin.RegionStatus, len(shards))
	for i, r := range shards {
		switch state := reply.GetShards()[r.shard]; {
		case err == nil && state == nil:
			states[i] = r.note(region, clusterID, nil, status.Errorf(codes.NotFound, "no shard %q", r.shard))
		default:
			states[i] = r.noteUnlessAbandoned(ctx, region, clusterID, state, err)
		}
		if !states[i].Reachable {
			silent = errSilent
		}
	}
	return states, silent
}

// Heard returns the last answer of a region.
func (r *Regions) Heard(region string) admin.RegionStatus {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.last[region]
}

// Supplanted reports whether the cluster seems to go on without this region, which hears of no leader in the group.
func (r *Regions) Supplanted() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	record := r.cfg.Record()
	return record != nil && !record.Stays(r.cfg.Region) || r.unlisted != "" || time.Since(r.lead.at) <= leadingFor
}

// Leaderless says why this region, which hears of no leader in the group, may hear of none.
func (r *Regions) Leaderless() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	tidy := "stop the sidecar and run quorate uninstall"
	if !r.cfg.Own().HasDatabase() {
		tidy = "stop the sidecar and delete its data_dir"
	}
	switch record := r.cfg.Record(); {
	case record != nil && !record.Stays(r.cfg.Region):
		return "this region was removed from the cluster: " + tidy
	case record != nil && time.Since(r.lead.at) > leadingFor && r.unlisted != "":
		return fmt.Sprintf("no leader known: region %s refuses this machine. If it was removed from the cluster or replaced, %s", r.unlisted, tidy)
	case time.Since(r.lead.at) > leadingFor && r.unlisted != "":
		return fmt.Sprintf("no leader known: region %s refuses this region, which its region.yaml does not list. If this region was removed from the cluster, %s", r.unlisted, tidy)
	case time.Since(r.lead.at) > leadingFor:
		return "no leader known: there is none, or this region is cut off or was removed from the cluster"
	}
	if r.lead.removed {
		return fmt.Sprintf("this region was removed from the cluster, which region %s leads: %s", r.lead.region, tidy)
	}
	return fmt.Sprintf("no leader known, although region %s answers that it leads: its heartbeats do not arrive here, or this region was removed from the cluster", r.lead.region)
}

// ApplyMembers asks the sidecar of the leader to apply the membership in its
// configuration.
func (r *Regions) ApplyMembers(ctx context.Context, leader string, clusterID uint64, dryRun bool) ([]string, error) {
	c, err := r.clients.Cluster(leader)
	if err != nil {
		return nil, err
	}
	reply, err := c.ApplyMembers(ctx, &sidecarpb.ApplyMembersRequest{ClusterId: clusterID, DryRun: dryRun})
	if err != nil {
		return nil, admin.Relayed(leader, err)
	}
	return reply.Changes, nil
}

// Status combines this region's status with the others'. Without all it returns only
// this region's, and asks no other.
func (r *Regions) Status(ctx context.Context, own admin.RegionStatus, clusterID uint64, members paxosgroup.Membership, all bool) admin.ClusterStatus {
	if !all {
		return r.combine(own, members, nil)
	}
	answers := fanout.Ask(ctx, r.cfg.Names(nil), fanout.OwnLimit, func(ctx context.Context, region string) (admin.RegionStatus, error) {
		if region == r.cfg.Region {
			return admin.RegionStatus{Name: region}, nil // combine puts own here
		}
		return r.Ask(ctx, region, clusterID), nil
	})
	return r.combine(own, members, answers.Values())
}

// Latest is Status with what the other regions answered last, or did not.
func (r *Regions) Latest(own admin.RegionStatus, members paxosgroup.Membership) admin.ClusterStatus {
	regions := r.cfg.Current().Regions
	answers := make([]admin.RegionStatus, len(regions))
	r.mu.Lock()
	for i, region := range regions {
		answers[i] = r.now[region.Name]
		answers[i].Name = region.Name
	}
	r.mu.Unlock()
	return r.combine(own, members, answers)
}

// combine takes what each configured region answered; nil: the others are left out.
func (r *Regions) combine(own admin.RegionStatus, members paxosgroup.Membership, regions []admin.RegionStatus) admin.ClusterStatus {
	cs := admin.ClusterStatus{Cluster: r.cfg.Cluster, Region: r.cfg.Region, Leader: own.Leader, Regions: []admin.RegionStatus{own}}
	if len(members.Members) > 0 {
		cs.DurabilityRegions, cs.Voters = Durability(members), members.Voters()
		cs.Phase1, cs.Phase2 = members.Quorums()
	}
	for _, m := range members.Members {
		kind := MemberKind(m.Kind)
		if IsGateway(r.cfg, m) {
			kind = config.KindGateway
		}
		cs.Members = append(cs.Members, admin.Member{ReplicaID: m.ID, Region: m.Region, Kind: kind})
	}
	if regions == nil {
		r.addStandings(cs.Regions)
		return cs
	}
	for i, region := range regions {
		if region.Name == r.cfg.Region {
			regions[i] = own
		}
	}
	cs.Regions = regions
	r.addStandings(regions)
	cs.Compare()
	return cs
}

// statusOf and ReplyOf turn a region's status into what travels between regions, and
// back.
func statusOf(r *sidecarpb.RegionReply) admin.RegionStatus {
	var builds []admin.IndexBuild
	for _, b := range r.IndexBuilds {
		builds = append(builds, admin.IndexBuild{Token: b.Token, Index: b.Index, State: b.State, Phase: b.Phase, Percent: int(b.Percent)})
	}
	var holds []admin.LogHold
	for _, h := range r.LogHolds {
		holds = append(holds, admin.LogHold{Kind: h.Kind, Name: h.Name, After: paxosgroup.Slot(h.After), Bytes: h.Bytes, AgeSeconds: h.AgeSeconds})
	}
	return admin.RegionStatus{
		Name: r.Region, Reachable: true, ReplicaID: paxosgroup.ReplicaID(r.ReplicaId), Role: r.Role, State: r.State,
		Leader: r.Leader, Writable: r.Writable, WritableFor: time.Duration(r.WritableForNs),
		Ballot:    paxosgroup.Ballot{Counter: r.BallotCounter, Replica: paxosgroup.ReplicaID(r.BallotReplica)},
		LeaseLeft: time.Duration(r.LeaseLeftNs), Chosen: paxosgroup.Slot(r.Chosen), Applied: paxosgroup.Slot(r.Applied),
		Lag: time.Duration(r.LagNs), CaughtUp: r.GetCaughtUp(), Healthy: r.Healthy, Health: r.Health, Problems: health.Received(r.HealthCodes),
		Incarnation: paxosgroup.Incarnation(r.Incarnation), Kind: r.Kind, Base: paxosgroup.Slot(r.Base), Durable: paxosgroup.Slot(r.Durable),
		FeedNext: paxosgroup.Slot(r.FeedNext), Discarded: r.Discarded, LogBytes: r.LogBytes, Void: r.VoidEntries,
		LogLevel: max(int(r.LogLevel), 1), LogLevelMax: max(int(r.LogLevelMax), 1),
		Unapplied: r.Unapplied, Decoding: r.Decoding, Unfit: r.Unfit, StandsStill: r.StandsStill, IndexBuilds: builds, LogHolds: holds,
		Comparison: admin.ComparisonOf(r), Liveness: liveness.State(r.Liveness), LogRoom: r.LogRoom, Databases: r.Databases,
	}
}

// ReplyOf is the inverse of statusOf, for the fields that a region reports to others.
func ReplyOf(s admin.RegionStatus, lease time.Duration) *sidecarpb.RegionReply {
	var builds []*sidecarpb.IndexBuild
	for _, b := range s.IndexBuilds {
		builds = append(builds, &sidecarpb.IndexBuild{Token: b.Token, Index: b.Index, State: b.State, Phase: b.Phase, Percent: uint32(b.Percent)})
	}
	var holds []*sidecarpb.LogHold
	for _, h := range s.LogHolds {
		holds = append(holds, &sidecarpb.LogHold{Kind: h.Kind, Name: h.Name, After: uint64(h.After), Bytes: h.Bytes, AgeSeconds: h.AgeSeconds})
	}
	return &sidecarpb.RegionReply{
		Region: s.Name, ReplicaId: uint32(s.ReplicaID), Incarnation: uint64(s.Incarnation), Role: s.Role, State: s.State,
		Writable: s.Writable, WritableForNs: int64(s.WritableFor), Leader: s.Leader, BallotCounter: s.Ballot.Counter, BallotReplica: uint32(s.Ballot.Replica),
		LeaseLeftNs: int64(s.LeaseLeft), Chosen: uint64(s.Chosen), Applied: uint64(s.Applied), LagNs: int64(s.Lag),
		Healthy: s.Healthy, Health: s.Health, HealthCodes: s.Problems.Codes(), LeaseDurationNs: int64(lease),
		Kind: s.Kind, Base: uint64(s.Base), Durable: uint64(s.Durable), FeedNext: uint64(s.FeedNext), Discarded: s.Discarded,
		LogLevel: uint32(s.LogLevel), LogLevelMax: uint32(s.LogLevelMax), LogBytes: s.LogBytes, VoidEntries: s.Void,
		Unapplied: s.Unapplied, Decoding: s.Decoding, Unfit: s.Unfit, StandsStill: s.StandsStill, IndexBuilds: builds, LogHolds: holds,
		EqualAtNs: s.Comparison.EqualAtNanoseconds(), RegionsDiffer: s.Comparison.Differ, Comparison: s.Comparison.Note, Liveness: string(s.Liveness), LogRoom: s.LogRoom,
		Databases: s.Databases, CaughtUp: &s.CaughtUp,
	}
}
