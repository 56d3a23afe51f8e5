package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"quorate/paxosgroup"
	"quorate/paxosgroup/runner"
	"quorate/sidecar/cluster/sidecarpb"
	"quorate/sidecar/host/config"
	"quorate/tick"
)

// ShardGroup is the consensus group of one shard in this region.
type ShardGroup struct {
	Name  string
	Group *runner.Group
	Peers *Regions // as they are in this shard
	Log   *slog.Logger
	// Leader hands over the shard's leadership; FollowMain needs it.
	Leader MainLeader
}

// Shards lists the groups that run in this region, main's first, and names a shard whose group
// has yet to start, if there is one.
type Shards interface {
	Groups() (running []ShardGroup, pending string)
	// HandOverDrained is sidecarpb.RecordsServer's HandOver for this region.
	HandOverDrained(ctx context.Context, pauseMax time.Duration) (*sidecarpb.HandOverReply, error)
}

// MainLeader is the leadership of main.
type MainLeader interface {
	Leader() string
	// StepAside hands leadership to one of the members, and reports whether one took it.
	StepAside(ctx context.Context, among paxosgroup.Membership, why paxosgroup.Reason) bool
}

// Reconfigurer changes the members of the cluster: of main's group, and then of all others.
type Reconfigurer struct {
	cfg       *config.Config
	clusterID uint64
	shards    Shards
	main      ShardGroup
	leader    MainLeader
}

// NewReconfigurer returns one for shards whose main has its group.
func NewReconfigurer(cfg *config.Config, clusterID uint64, shards Shards, leader MainLeader) *Reconfigurer {
	groups, _ := shards.Groups()
	return &Reconfigurer{cfg: cfg, clusterID: clusterID, shards: shards, main: groups[0], leader: leader}
}

// ApplyMembers implements Serving.
func (c *Reconfigurer) ApplyMembers(ctx context.Context, dryRun bool) ([]string, error) {
	return afterOthers(ctx, func() ([]string, error) { return c.applyMembers(ctx, dryRun) })
}

const losesVote paxosgroup.Reason = "a change of the membership takes away its vote or its database"

const changeEvery = 100 * time.Millisecond // interval at which a change that has to wait is tried

// afterOthers makes a change of the membership when the one in progress is done: another
// operator's, or that of a region that gets its vote.
func afterOthers(ctx context.Context, change func() ([]string, error)) ([]string, error) {
	for {
		changes, err := change()
		if !errors.Is(err, paxosgroup.ErrWindowFull) {
			return changes, err
		}
		select {
		case <-time.After(changeEvery):
		case <-ctx.Done():
			return nil, errors.New("another change of the membership is not done yet: see paxosctl member list, and repeat the command")
		}
	}
}

func (c *Reconfigurer) applyMembers(ctx context.Context, dryRun bool) ([]string, error) {
	st := c.main.Group.Status()
	if st.Role != paxosgroup.Leader {
		return nil, errors.New("this region no longer leads: try again")
	}
	if st.Membership.Record != "" {
		return nil, errors.New("this cluster has a record, and the regions in region.yaml no longer count: use paxosctl member add, remove and set, or paxosctl cluster apply")
	}
	next, changes := WantedMembership(c.cfg, st.Membership)
	if len(changes) == 0 && next.Phase1 == st.Membership.Phase1 && next.Phase2 == st.Membership.Phase2 {
		return nil, nil
	}
	if err := next.Validate(); err != nil {
		return nil, fmt.Errorf("region.yaml asks for an impossible membership: %w", err)
	}
	if dryRun {
		return changes, nil
	}
	if own, ok := next.Member(st.ID); !ok || own.Kind != paxosgroup.Voter {
		// Hand over in order, before the group takes leadership away: then clients here
		// are refused instead of left waiting, and this database holds no commit that
		// is too late.
		if !c.leader.StepAside(ctx, next, losesVote) {
			return nil, errors.New("this region must give up leadership first, and no other region takes it: see paxosctl status")
		}
		return c.main.Peers.ApplyMembers(ctx, c.leader.Leader(), c.clusterID, dryRun)
	}
	if err := c.main.Group.ChangeMembership(ctx, next); err != nil {
		return nil, err
	}
	c.main.Log.Info("membership changed to that of region.yaml", "changes", changes)
	return changes, nil
}

// AddReplica implements Serving: it adds a replica for a region that is new or has lost
// its disk. The replica is a learner until it has caught up.
func (c *Reconfigurer) AddReplica(ctx context.Context, region string) (paxosgroup.ReplicaID, paxosgroup.Membership, error) {
	st := c.main.Group.Status()
	if st.Role != paxosgroup.Leader {
		return 0, st.Membership, fmt.Errorf("region %s does not lead", c.cfg.Region)
	}
	m := st.Membership
	if record, err := config.DecodeRecord(m.Record); err != nil || record != nil && !record.Stays(region) {
		return 0, m, cmp.Or(err, fmt.Errorf("region %s was removed", region))
	}
	m.Members = slices.Clone(m.Members)
	members := m.Members[:0]
	for _, member := range m.Members {
		// A learner of this region was added before and has lost its disk again.
		if member.Region != region || member.Kind != paxosgroup.Learner {
			members = append(members, member)
		}
	}
	id := m.NextID
	m.NextID++
	m.Members = append(members, paxosgroup.Member{ID: id, Region: region, Kind: paxosgroup.Learner})
	if err := c.main.Group.ChangeMembership(ctx, m); err != nil {
		return 0, m, fmt.Errorf("add replica %d of region %s: %w", id, region, err)
	}
	return id, c.main.Group.Status().Membership, nil
}

// nearlyCaughtUp is how many slots behind a learner may be to become a voter.
const nearlyCaughtUp = 100

// caughtUp reports whether a replica has nearly all that is chosen, according to the status
// of its group's leader.
func (c *Reconfigurer) caughtUp(st paxosgroup.Status, id paxosgroup.ReplicaID) bool {
	i := slices.IndexFunc(st.Peers, func(p paxosgroup.PeerStatus) bool { return p.ID == id })
	if i < 0 {
		return false
	}
	p := st.Peers[i]
	heard := time.Second + 2*c.cfg.Current().Consensus.LeaseDuration // a group at rest notes seldom that it hears of another
	return p.Chosen != 0 && p.Chosen+nearlyCaughtUp >= st.Chosen && runner.BootTime().Sub(p.LastHeard) <= heard
}

// mayVote reports whether a region answers now, and is no gateway according to its own file. Such a
// region has no database, whatever the leader's file says.
func (c *Reconfigurer) mayVote(ctx context.Context, region string) bool {
	there := c.main.Peers.Ask(ctx, region, c.clusterID)
	return there.Reachable && there.Kind != config.KindGateway
}

// AdmitLearners gives learners that have caught up their vote, in place of their region's old
// replica, while this region leads. That is forgotten only when no shard's group counts on
// it any more.
func (c *Reconfigurer) AdmitLearners(ctx context.Context) error {
	waiting := replacing{}
	for tick.Wait(ctx, tick.Idle) == nil {
		st := c.main.Group.Status()
		if st.Role != paxosgroup.Leader {
			continue
		}
		for _, p := range st.Peers {
			if !c.caughtUp(st, p.ID) {
				continue
			}
			m, ok := Admitted(c.cfg, st.Membership, p.ID)
			if !ok {
				continue
			}
			member, _ := m.Member(p.ID)
			if !c.mayVote(ctx, member.Region) {
				continue
			}
			if old, ok := Replaces(st.Membership.Incoming(), paxosgroup.Member{ID: p.ID, Region: member.Region, Kind: paxosgroup.Learner}); ok && waiting.on(c, old, p.ID) {
				continue
			}
			if err := c.main.Group.ChangeMembership(ctx, m); err != nil {
				c.main.Log.Warn("cannot give a caught-up replica its vote, retrying", "replica", p.ID, "peer_region", member.Region, "err", err)
			} else {
				c.main.Log.Info("replica caught up and votes now", "replica", p.ID, "peer_region", member.Region, "kind", MemberKind(member.Kind))
			}
			break
		}
	}
	return nil
}

// AskApplyMembers asks the leader's sidecar, which may be this one, to apply the
// membership in its configuration.
func (c *Reconfigurer) AskApplyMembers(ctx context.Context, dryRun bool) ([]string, error) {
	leader, conn, err := c.main.Peers.ToLeader(c.main.Group.Status())
	if err != nil {
		return nil, err
	}
	if conn == nil {
		return c.ApplyMembers(ctx, dryRun)
	}
	return c.main.Peers.ApplyMembers(ctx, leader, c.clusterID, dryRun)
}

// FollowMain gives the shard's group the members of main's, while this region leads it.
func (c *Reconfigurer) FollowMain(ctx context.Context, shard ShardGroup) error {
	for tick.Wait(ctx, tick.Idle) == nil {
		st, followed := shard.Group.Status(), c.main.Group.Status().Membership
		if st.Role != paxosgroup.Leader || followed.Joint() { // which may be taken back
			continue
		}
		want := Beside(followed, st.Membership, func(id paxosgroup.ReplicaID) bool { return c.caughtUp(st, id) })
		if sameMembers(st.Membership, want) {
			continue
		}
		// Hand over in order. If no region takes it, the change moves leadership by itself.
		if own, ok := want.Member(st.ID); (!ok || own.Kind != paxosgroup.Voter) && shard.Leader.StepAside(ctx, want, losesVote) {
			continue
		}
		if err := shard.Group.ChangeMembership(ctx, want); err != nil && ctx.Err() == nil && !errors.Is(err, paxosgroup.ErrNotLeader) {
			shard.Log.Debug("cannot follow the members of main, retrying", "err", err)
		} else if err == nil {
			shard.Log.Info("the group's members follow those of main", "members", memberNames(want))
		}
	}
	return nil
}

// memberNames lists the members for people, as "r1 (replica 1, voter)".
func memberNames(m paxosgroup.Membership) (names []string) {
	for _, x := range m.Members {
		names = append(names, fmt.Sprintf("%s (replica %d, %s)", x.Region, x.ID, MemberKind(x.Kind)))
	}
	return names
}

func sameMembers(a, b paxosgroup.Membership) bool {
	return slices.Equal(a.Members, b.Members) && a.Phase1 == b.Phase1 && a.Phase2 == b.Phase2
}
