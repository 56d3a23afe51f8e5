package admin

import (
	"encoding/json"
	"math"
	"slices"
	"time"

	"quorate/paxosgroup"
	"quorate/sidecar/status/admin/adminpb"
	"quorate/sidecar/status/health"
	"quorate/sidecar/status/liveness"
)

// The roles of a region.
const (
	RoleLeader    = "leader"
	RoleCandidate = "candidate"
	RoleFollower  = "follower"
	RoleLearner   = "learner"
	RoleWitness   = "witness"
	RoleGateway   = "gateway"
)

// The states of a region's database.
const (
	StateStarting  = "starting"  // the database's position in the log is not known yet
	StateSeeding   = "seeding"   // loading an image of another region
	StateFollowing = "following" // replaying
	StatePromoting = "promoting" // leads, fence not yet open
	StateLeading   = "leading"   // fence open
	StateDemoting  = "demoting"  // fence closing
	StateRepairing = "repairing" // undoing commits that were not chosen
	StateStopped   = "stopped"   // out of service; Health says why
	StateWitness   = "witness"   // there is no database: votes and keeps the log
	StateGateway   = "gateway"   // there is no database and no vote: keeps the log
)

// The standings of a region that takes no part in the cluster. They are stable.
const (
	StandingInvited = "invited" // its new machine has not answered yet
	StandingJoining = "joining" // it loads its first copy; Health has the progress
	StandingStale   = "stale"   // members that it does not know are calling it
	StandingRefused = "refused" // other regions refuse it, as they do after it was removed or replaced
	StandingRemoved = "removed"
	StandingFrozen  = "frozen"  // for a recovery
	StandingRetired = "retired" // by a recovery
)

// Condition is the state of a cluster in a sentence, with the next command. Its JSON field names are stable.
type Condition struct {
	Code     string `json:"code"`
	Severity string `json:"severity"` // error, warning, or empty
	Summary  string `json:"summary"`
	Next     string `json:"next"` // empty: there is nothing to do
}

// ClusterStatus is the state of the cluster as one region sees it, or several. Its JSON
// field names are stable, as are those of RegionStatus.
type ClusterStatus struct {
	Cluster           string         `json:"cluster"`
	Region            string         `json:"-"`                  // the region whose view this is
	Leader            string         `json:"leader"`             // empty if none is known
	DurabilityRegions int            `json:"durability_regions"` // number of regions that can be lost for good without losing an acknowledged commit
	Phase1            int            `json:"phase1_quorum"`      // number of voters that must promise a leader
	Phase2            int            `json:"phase2_quorum"`      // number of voters that must have a commit on disk
	Voters            int            `json:"voters"`             // including witnesses; 0: not known yet
	Shard             string         `json:"shard,omitempty"`    // whose log the rest is about; empty: main
	Members           []Member       `json:"-"`                  // as the answering region knows them
	Regions           []RegionStatus `json:"regions"`
	Databases         []string       `json:"databases,omitempty"` // the replicated ones, the first one first; filled in by Compare
	Backup            *BackupView    `json:"backup,omitempty"`    // filled in by paxosctl status
	Condition         Condition      `json:"condition,omitzero"`  // filled in by paxosctl status and the console
}

// Member is a replica that the membership names, whether it answers or not.
type Member struct {
	ReplicaID paxosgroup.ReplicaID
	Region    string
	Kind      string // as in RegionStatus
}

// RegionStatus is the state of one region. Everything that shows it, stores it or sends
// it is made of this type. A new field also needs its place in
//
//   - shard/status.go, which fills it
//   - adminpb/admin.proto and the two functions below, to reach paxosctl
//   - sidecarpb/cluster.proto and cluster/regions.go, to reach other regions
//   - region/sqlviews/views.go, to be seen in SQL
type RegionStatus struct {
	Name        string                 `json:"name"`
	Reachable   bool                   `json:"reachable"` // false: the rest is the last known state
	ReplicaID   paxosgroup.ReplicaID   `json:"replica_id"`
	Role        string                 `json:"role"`     // a Role constant
	State       string                 `json:"state"`    // a State constant
	Leader      string                 `json:"leader"`   // the region that it believes to lead; empty: none
	Writable    bool                   `json:"writable"` // its fence is open
	WritableFor time.Duration          `json:"-"`
	Ballot      paxosgroup.Ballot      `json:"-"` // see RegionJSON
	LeaseLeft   time.Duration          `json:"-"` // leader only
	Base        paxosgroup.Slot        `json:"base"`
	Chosen      paxosgroup.Slot        `json:"chosen"`
	Applied     paxosgroup.Slot        `json:"applied"`
	LagSlots    uint64                 `json:"lag_slots"` // counted from the highest slot known to be chosen in any region
	Lag         time.Duration          `json:"-"`
	CaughtUp    bool                   `json:"caught_up"` // its database is open, and lacks no commit older than CaughtUpWithin
	Healthy     bool                   `json:"healthy"`
	Health      string                 `json:"health"`       // "ok", or what is wrong and how to fix it
	Problems    health.Kinds           `json:"health_codes"` // the kinds of what Health tells
	Incarnation paxosgroup.Incarnation `json:"-"`
	Void        uint64                 `json:"void"`                   // void entries delivered since start
	Kind        string                 `json:"kind"`                   // voter, witness, learner or gateway
	Durable     paxosgroup.Slot        `json:"durable"`                // the database has everything up to here on disk; 0: none, or not known
	FeedNext    paxosgroup.Slot        `json:"-"`                      // the leader's feed has published everything below; 0: not known
	LogBytes    uint64                 `json:"log_bytes"`              // size of the log on disk; 0: not known
	LogHolds    []LogHold              `json:"log_holds,omitempty"`    // the largest first
	LogRoom     int64                  `json:"-"`                      // how much of the log one transaction may take; 0: not known
	Discarded   string                 `json:"discarded,omitempty"`    // path, on that machine, of the newest file of discarded transactions; empty: none
	LogLevel    int                    `json:"log_level,omitempty"`    // the log level that this database knows; 0: not known
	LogLevelMax int                    `json:"-"`                      // the highest log level that this region supports; 0: not known
	Decoding    bool                   `json:"-"`                      // the server still has to decode a large transaction that replay wrote: elected now, the region would take writes only after that
	Unfit       string                 `json:"-"`                      // why it should not lead, although it is healthy; empty: it may
	StandsStill bool                   `json:"-"`                      // its replay waits for a lock or runs one long command
	Liveness    liveness.State         `json:"-"`                      // how promptly it proves what clients need
	Drained     bool                   `json:"-"`                      // known of this region only
	Electing    bool                   `json:"-"`                      // it knows no leader with a lease, for no longer than an election takes; known of this region only
	Unapplied   string                 `json:"unapplied,omitempty"`    // the last entry that replay could not apply there, and how that was resolved; empty: none recently
	Standing    string                 `json:"standing,omitempty"`     // a Standing constant; empty: it takes part, or is only down
	SilentSince time.Time              `json:"silent_since,omitzero"`  // when the region whose view this is first missed its answer
	CutOff      bool                   `json:"-"`                      // its sidecar tells paxosctl that it hears no leader, and another region does not reach it
	IndexBuilds []IndexBuild           `json:"index_builds,omitempty"` // that it runs beside replay
	Comparison  Comparison             `json:"comparison,omitzero"`    // of all regions, as this one last heard
	Databases   []string               `json:"-"`                      // that it replicates, the first one first
}

// CaughtUpWithin is how old the data of a region may be that counts as caught up, and answers /readyz with 200.
const CaughtUpWithin = 5 * time.Second

// RegionJSON is a RegionStatus as operators read it: with ballot and incarnation as the
// logs print them.
type RegionJSON struct {
	regionFields
	Ballot      string  `json:"ballot"`
	Incarnation string  `json:"incarnation"`
	LeaseLeftMS int64   `json:"lease_left_ms"`
	LagSeconds  float64 `json:"lag_seconds"`
}

type regionFields RegionStatus

// Readable returns the status in the form that operators read.
func (r RegionStatus) Readable() RegionJSON {
	j := RegionJSON{regionFields: regionFields(r), LeaseLeftMS: r.LeaseLeft.Milliseconds(), LagSeconds: r.Lag.Seconds()}
	if j.Problems == nil {
		j.Problems = health.Kinds{}
	}
	if r.Reachable || r.Role != "" { // else it has never answered
		j.Ballot, j.Incarnation = r.Ballot.String(), r.Incarnation.String()
	}
	return j
}

// MarshalJSON implements json.Marshaler.
func (r RegionStatus) MarshalJSON() ([]byte, error) { return json.Marshal(r.Readable()) }

// Own returns the status of the region whose view this is.
func (s ClusterStatus) Own() RegionStatus {
	for _, r := range s.Regions {
		if r.Name == s.Region {
			return r
		}
	}
	return RegionStatus{Name: s.Region}
}

// Leads reports whether the region itself claims to lead.
func (r RegionStatus) Leads() bool { return r.Reachable && r.Role == RoleLeader }

// HasDatabase reports whether the region has a database, or nothing is known to the contrary.
func (r RegionStatus) HasDatabase() bool {
	return !slices.ContainsFunc([]string{r.Kind, r.Role, r.State}, func(is string) bool { return is == RoleWitness || is == RoleGateway })
}

// UnfitIndexes is the Unfit of a region that is no source of a copy either.
const UnfitIndexes = "its indexes rest on a changed collation: paxosctl doctor has the command that rebuilds them"

// CouldLead reports whether the region leads, or could be elected and take writes now.
func (r RegionStatus) CouldLead() bool { return r.Kind == "voter" && r.Obstacle() == "" }

// FollowsLog reports whether the region has a database that matches the log, and can be copied.
func (r RegionStatus) FollowsLog() bool {
	inService := r.State == StateFollowing || r.State == StatePromoting || r.State == StateLeading || r.State == StateDemoting
	return r.Reachable && inService && !r.Problems.Has(health.ReplayStopped) && !r.Problems.Has(health.ShardStopped) && !r.Problems.Has(health.StaleIndexes)
}

// Obstacle completes a sentence that begins with a voter's name, and says why it could not lead now; empty if it could.
func (r RegionStatus) Obstacle() string {
	switch {
	case r.CutOff:
		return "is cut off"
	case !r.Reachable:
		return "does not answer"
	case r.Problems.Has(health.StaleIndexes) && r.Role != RoleLeader: // a former leader stays starting for that reason
		return "has indexes that rest on a changed collation"
	case r.State == StateStopped: // which is the database's state, whereas the sidecar runs
		return "cannot use its database"
	case r.State != StateFollowing && r.State != StatePromoting && r.State != StateLeading && r.State != StateDemoting:
		return "is " + r.State
	case r.Liveness.Stalled():
		return "is stalled"
	case r.Problems.Has(health.AwaitsCopies):
		return "waits until enough regions are seeded from the adopted database"
	case r.Role == RoleLeader:
		return ""
	case r.State == StateDemoting:
		return "is finding out whether it needs a repair"
	case r.Unfit != "" && r.Problems.Has(health.RegionsDiffer):
		return "differs from the leader"
	case r.Unfit != "":
		return "is far behind in transaction ids"
	case !r.Healthy && r.Role == RoleFollower && r.Leader != "": // the lack of a leader is a fault too, and no obstacle
		return "has a fault, which its HEALTH names"
	}
	return ""
}

// Compare derives from the regions' answers what no single region knows. The leader is
// the region with the highest ballot among those that claim to lead; if none does, Leader
// stays as it is. The lag is counted from the highest slot that any region knows to be
// chosen. What a region that does not answer is comes from Members. The databases are
// those of the leader, or else of the region that has applied most.
func (s *ClusterStatus) Compare() {
	for _, m := range s.Members {
		for i := range s.Regions {
			if r := &s.Regions[i]; r.Name == m.Region && (r.ReplicaID == 0 || !r.Reachable && r.ReplicaID == m.ReplicaID) {
				r.ReplicaID, r.Kind = m.ReplicaID, m.Kind
			}
		}
	}
	var leader RegionStatus
	var chosen paxosgroup.Slot
	for _, r := range s.Regions {
		chosen = max(chosen, r.Chosen)
		if r.Leads() && (leader.Name == "" || leader.Ballot.Less(r.Ballot)) {
			leader = r
		}
	}
	if leader.Name != "" {
		s.Leader = leader.Name
	}
	knows := leader
	for _, r := range s.Regions {
		if len(leader.Databases) == 0 && len(r.Databases) > 0 && (len(knows.Databases) == 0 || r.Applied > knows.Applied) {
			knows = r
		}
	}
	s.Databases = knows.Databases
	for i := range s.Regions {
		if r := &s.Regions[i]; r.HasDatabase() && r.ReplicaID != 0 {
			r.LagSlots = uint64(chosen - min(chosen, r.Applied))
		}
	}
}

// StatusToProto returns the wire form of a status.
func StatusToProto(s ClusterStatus) *adminpb.StatusResponse {
	p := &adminpb.StatusResponse{
		Cluster:           s.Cluster,
		Region:            s.Region,
		Leader:            s.Leader,
		DurabilityRegions: uint32(s.DurabilityRegions),
		Phase1Quorum:      uint32(s.Phase1),
		Phase2Quorum:      uint32(s.Phase2),
		Voters:            uint32(s.Voters),
		Shard:             s.Shard,
	}
	for _, m := range s.Members {
		p.Members = append(p.Members, &adminpb.Member{ReplicaId: uint32(m.ReplicaID), Region: m.Region, Kind: m.Kind})
	}
	for _, r := range s.Regions {
		p.Regions = append(p.Regions, &adminpb.RegionStatus{
			Name:          r.Name,
			Reachable:     r.Reachable,
			ReplicaId:     uint32(r.ReplicaID),
			Role:          r.Role,
			State:         r.State,
			Leader:        r.Leader,
			Writable:      r.Writable,
			BallotCounter: r.Ballot.Counter,
			BallotReplica: uint32(r.Ballot.Replica),
			LeaseLeftMs:   r.LeaseLeft.Milliseconds(),
			Base:          uint64(r.Base),
			Chosen:        uint64(r.Chosen),
			Applied:       uint64(r.Applied),
			LagSlots:      r.LagSlots,
			LagSeconds:    r.Lag.Seconds(),
			CaughtUp:      r.CaughtUp,
			Healthy:       r.Healthy,
			Health:        r.Health,
			HealthCodes:   r.Problems.Codes(),
			Incarnation:   uint64(r.Incarnation),
			VoidEntries:   r.Void,
			Kind:          r.Kind,
			Durable:       uint64(r.Durable),
			LogBytes:      r.LogBytes,
			Discarded:     r.Discarded,
			LogLevel:      uint32(r.LogLevel),
			Unapplied:     r.Unapplied,
			Unfit:         r.Unfit,
			Standing:      r.Standing,
			Liveness:      string(r.Liveness),
			IndexBuilds:   indexBuildsToProto(r.IndexBuilds),
			LogHolds:      logHoldsToProto(r.LogHolds),
			EqualAtNs:     r.Comparison.EqualAtNanoseconds(),
			RegionsDiffer: r.Comparison.Differ,
			Comparison:    r.Comparison.Note,
			Databases:     r.Databases,
		})
		if !r.SilentSince.IsZero() {
			p.Regions[len(p.Regions)-1].SilentSinceNs = r.SilentSince.UnixNano()
		}
	}
	return p
}

// StatusFromProto returns the status that a sidecar has sent.
func StatusFromProto(p *adminpb.StatusResponse) ClusterStatus {
	s := ClusterStatus{
		Cluster:           p.GetCluster(),
		Region:            p.GetRegion(),
		Leader:            p.GetLeader(),
		DurabilityRegions: int(p.GetDurabilityRegions()),
		Phase1:            int(p.GetPhase1Quorum()),
		Phase2:            int(p.GetPhase2Quorum()),
		Voters:            int(p.GetVoters()),
		Shard:             p.GetShard(),
	}
	for _, m := range p.GetMembers() {
		s.Members = append(s.Members, Member{ReplicaID: paxosgroup.ReplicaID(m.GetReplicaId()), Region: m.GetRegion(), Kind: m.GetKind()})
	}
	for _, r := range p.GetRegions() {
		s.Regions = append(s.Regions, RegionStatus{
			Name:        r.GetName(),
			Reachable:   r.GetReachable(),
			ReplicaID:   paxosgroup.ReplicaID(r.GetReplicaId()),
			Role:        r.GetRole(),
			State:       r.GetState(),
			Leader:      r.GetLeader(),
			Writable:    r.GetWritable(),
			Ballot:      paxosgroup.Ballot{Counter: r.GetBallotCounter(), Replica: paxosgroup.ReplicaID(r.GetBallotReplica())},
			LeaseLeft:   time.Duration(r.GetLeaseLeftMs()) * time.Millisecond,
			Base:        paxosgroup.Slot(r.GetBase()),
			Chosen:      paxosgroup.Slot(r.GetChosen()),
			Applied:     paxosgroup.Slot(r.GetApplied()),
			LagSlots:    r.GetLagSlots(),
			Lag:         time.Duration(math.Round(r.GetLagSeconds() * float64(time.Second))),
			CaughtUp:    r.GetCaughtUp(),
			Healthy:     r.GetHealthy(),
			Health:      r.GetHealth(),
			Problems:    health.Received(r.GetHealthCodes()),
			Incarnation: paxosgroup.Incarnation(r.GetIncarnation()),
			Void:        r.GetVoidEntries(),
			Kind:        r.GetKind(),
			Durable:     paxosgroup.Slot(r.GetDurable()),
			LogBytes:    r.GetLogBytes(),
			Discarded:   r.GetDiscarded(),
			LogLevel:    int(r.GetLogLevel()),
			Unapplied:   r.GetUnapplied(),
			Unfit:       r.GetUnfit(),
			Standing:    r.GetStanding(),
			Liveness:    liveness.State(r.GetLiveness()),
			IndexBuilds: indexBuildsFromProto(r.GetIndexBuilds()),
			LogHolds:    logHoldsFromProto(r.GetLogHolds()),
			Comparison:  ComparisonOf(r),
			Databases:   r.GetDatabases(),
		})
		if since := r.GetSilentSinceNs(); since != 0 {
			s.Regions[len(s.Regions)-1].SilentSince = time.Unix(0, since).UTC()
		}
	}
	return s
}
