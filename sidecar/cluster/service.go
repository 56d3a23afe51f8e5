package cluster

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/sidecar/cluster/sidecarpb"
	"quorate/sidecar/cluster/upgrade"
	"quorate/sidecar/status/admin"
)

// Serving is what the other regions ask of the running shard.
type Serving interface {
	AddReplica(ctx context.Context, region string) (paxosgroup.ReplicaID, paxosgroup.Membership, error)
	RegionStatus() admin.RegionStatus
	Transfer(ctx context.Context, to, why string, force bool) (admin.Pause, error)
	ApplyMembers(ctx context.Context, dryRun bool) ([]string, error)
	LowestBase() (paxosgroup.Base, error)
}

// Probe implements sidecarpb.ClusterServer.
func (m *Member) Probe(_ context.Context, req *sidecarpb.ProbeRequest) (*sidecarpb.ProbeReply, error) {
	if req.Cluster != m.cfg.Cluster {
		return nil, status.Errorf(codes.FailedPrecondition, "this sidecar belongs to cluster %q, the caller (region %s) to %q: correct the addresses in its configuration", m.cfg.Cluster, req.Region, req.Cluster)
	}
	if newest := m.Directory.Newest(); newest.Record != "" { // the files need not agree
		reply := m.probeReply()
		if reply.Life == sidecarpb.Life_LIFE_MEMBER {
			reply.Membership = paxosgroup.EncodeMembership(newest)
		}
		return reply, nil
	}
	if names := regionNames(m.cfg); !slices.Equal(names, req.Regions) {
		return nil, status.Errorf(codes.FailedPrecondition, "region %s lists the regions %v, region %s lists %v: the lists must be equal, in the same order", m.cfg.Region, names, req.Region, req.Regions)
	}
	id, _ := m.Current()
	if id == nil || id.Life != sidecarpb.Life_LIFE_MEMBER {
		// Regions may have different leases, but in a new cluster that is a mistake.
		if theirs := time.Duration(req.LeaseDurationNs); theirs != m.cfg.Consensus.LeaseDuration {
			return nil, status.Errorf(codes.FailedPrecondition, "region %s has consensus.lease_duration %v, region %s has %v: it must be the same in all regions", m.cfg.Region, m.cfg.Consensus.LeaseDuration, req.Region, theirs)
		}
		// The kinds with which the cluster is created. Later the membership decides.
		if kinds := regionKinds(m.cfg); !slices.Equal(kinds, req.Kinds) {
			return nil, status.Errorf(codes.FailedPrecondition, "region %s has the regions %v as %v, region %s has them as %v: regions[].kind must be the same in all regions", m.cfg.Region, regionNames(m.cfg), kinds, req.Region, req.Kinds)
		}
		if phase1, phase2 := m.cfg.Quorums(); uint32(phase1) != req.Phase1Quorum || uint32(phase2) != req.Phase2Quorum {
			return nil, status.Errorf(codes.FailedPrecondition, "region %s has quorums of %d in phase 1 and %d in phase 2, region %s has %d and %d: consensus.phase1_quorum and phase2_quorum must be the same in all regions", m.cfg.Region, phase1, phase2, req.Region, req.Phase1Quorum, req.Phase2Quorum)
		}
	}
	return m.probeReply(), nil
}

func (m *Member) probeReply() *sidecarpb.ProbeReply {
	id, _ := m.Current()
	empty, problem := m.dbState()
	reply := &sidecarpb.ProbeReply{Region: m.cfg.Region, Process: m.process, Database: m.Database, Life: sidecarpb.Life_LIFE_EMPTY, DatabaseEmpty: empty, DatabaseProblem: problem, LogLevelMax: catalog.LevelMax}
	if id != nil {
		reply.Life, reply.ClusterId, reply.ReplicaId = id.Life, id.ClusterID, uint32(id.ReplicaID)
	}
	return reply
}

// Prepare implements sidecarpb.ClusterServer.
func (m *Member) Prepare(_ context.Context, req *sidecarpb.PrepareRequest) (*sidecarpb.PrepareReply, error) {
	if req.Cluster != m.cfg.Cluster {
		return nil, status.Errorf(codes.FailedPrecondition, "this sidecar belongs to cluster %q, not %q", m.cfg.Cluster, req.Cluster)
	}
	if upgrade.IsRaised(int(req.LogLevel)) {
		return nil, status.Errorf(codes.FailedPrecondition, "a sidecar is too old to create a cluster with region %s: install its version everywhere", m.cfg.Region)
	}
	// A prepared sidecar has never voted, so it can be prepared again.
	err := m.Update(func(now *Identity) (*Identity, error) {
		if now != nil && now.Life != sidecarpb.Life_LIFE_PREPARED {
			return nil, status.Errorf(codes.AlreadyExists, "region %s already belongs to cluster %016x", m.cfg.Region, now.ClusterID)
		}
		return &Identity{
			Cluster: req.Cluster, ClusterID: req.ClusterId, Region: m.cfg.Region, ReplicaID: paxosgroup.ReplicaID(req.ReplicaId),
			Life: sidecarpb.Life_LIFE_PREPARED, Membership: req.Membership, Origin: req.Origin, LogLevel: int(req.LogLevel),
		}, nil
	})
	if err != nil {
		return nil, asStatus(err)
	}
	return &sidecarpb.PrepareReply{}, nil
}

// asStatus keeps an error that is one already.
func asStatus(err error) error {
	if _, ok := status.FromError(err); ok {
		return err
	}
	return status.Error(codes.Internal, err.Error())
}

// Activate implements sidecarpb.ClusterServer.
func (m *Member) Activate(_ context.Context, req *sidecarpb.ActivateRequest) (*sidecarpb.ActivateReply, error) {
	if err := m.takePart(req.ClusterId); err != nil {
		return nil, asStatus(err)
	}
	return &sidecarpb.ActivateReply{}, nil
}

var errNotServing = status.Error(codes.Unavailable, "this sidecar has not joined the cluster yet")

func (m *Member) running(clusterID uint64) (Serving, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.serving == nil || m.id == nil {
		return nil, errNotServing
	}
	if clusterID != m.id.ClusterID {
		return nil, status.Errorf(codes.FailedPrecondition, "this sidecar belongs to cluster %016x, not %016x", m.id.ClusterID, clusterID)
	}
	return m.serving, nil
}

// Join implements sidecarpb.ClusterServer.
func (m *Member) Join(ctx context.Context, req *sidecarpb.JoinRequest) (*sidecarpb.JoinReply, error) {
	if req.Cluster != m.cfg.Cluster {
		return nil, status.Errorf(codes.FailedPrecondition, "this sidecar belongs to cluster %q, not %q", m.cfg.Cluster, req.Cluster)
	}
	if err := m.checkJoiner(ctx, req); err != nil {
		return nil, status.Error(codes.FailedPrecondition, err.Error())
	}
	id, _ := m.Current()
	if id == nil {
		return nil, errNotServing
	}
	s, err := m.running(id.ClusterID)
	if err != nil {
		return nil, err
	}
	if int(req.LogLevelMax) < catalog.LevelMax && !(s.RegionStatus().LogLevel < catalog.LevelMax) {
		return nil, status.Errorf(codes.FailedPrecondition, "the sidecar of region %s is too old to read this cluster's log: install the version that the other regions run", req.Region)
	}
	if err := upgrade.CheckRelease(req.Region, req.LogLevelMax); err != nil {
		return nil, status.Error(codes.FailedPrecondition, err.Error())
	}
	replica, members, err := s.AddReplica(ctx, req.Region)
	if err != nil {
		return nil, status.Error(codes.Unavailable, err.Error())
	}
	reply := &sidecarpb.JoinReply{
		ClusterId: id.ClusterID, ReplicaId: uint32(replica), Membership: paxosgroup.EncodeMembership(members),
	}
	for _, p := range id.AllPredecessors() {
		reply.Predecessors = append(reply.Predecessors, &sidecarpb.Predecessor{ClusterId: p.ClusterID, ReplicasBelow: uint32(p.ReplicasBelow)})
	}
	return reply, nil
}

// checkJoiner refuses a region that is not listed. With a record it also refuses a machine that
// does not answer at the region's address: one that was replaced would evict its successor.
func (m *Member) checkJoiner(ctx context.Context, req *sidecarpb.JoinRequest) error {
	record := m.cfg.Record()
	switch {
	case record == nil && !slices.Contains(regionNames(m.cfg), req.Region):
		return fmt.Errorf("region %q is not in this cluster's list %v", req.Region, regionNames(m.cfg))
	case record == nil:
		return nil
	case !record.Stays(req.Region):
		return fmt.Errorf("region %s is not in the cluster record: add it with paxosctl member add", req.Region)
	}
	listed, _ := Configured(m.cfg, req.Region)
	there, err := m.probe(ctx, req.Region)
	if err != nil {
		return fmt.Errorf("region %s does not reach region %s at %s (%s): check listen.peer and the firewall, or correct the address with paxosctl member set", m.cfg.Region, req.Region, listed.Peer, status.Convert(err).Message())
	}
	if there.Process != req.Process {
		return fmt.Errorf("region %s is another machine, at %s: this one was replaced, so stop its sidecar", req.Region, listed.Peer)
	}
	return nil
}

// Region implements sidecarpb.ClusterServer.
func (m *Member) Region(_ context.Context, req *sidecarpb.RegionRequest) (*sidecarpb.RegionReply, error) {
	s, err := m.running(req.ClusterId)
	if err != nil {
		return nil, err
	}
	reply := ReplyOf(s.RegionStatus(), m.cfg.Consensus.LeaseDuration)
	id, _ := m.Current() // after the status, because the raise is recorded before the level rises
	reply.Members, reply.LevelRaised = m.peers.access.memberRegions(), id.Raise.ProvesNothing()
	return reply, nil
}

// Transfer implements sidecarpb.ClusterServer.
func (m *Member) Transfer(ctx context.Context, req *sidecarpb.TransferRequest) (*sidecarpb.TransferReply, error) {
	s, err := m.running(req.ClusterId)
	if err != nil {
		return nil, err
	}
	pause, err := s.Transfer(ctx, req.To, cmp.Or(req.Reason, "planned transfer, requested in another region"), req.Force)
	if err != nil {
		return nil, admin.Refusal(err)
	}
	return &sidecarpb.TransferReply{PauseNs: int64(pause.Total), DrainNs: int64(pause.Drain), Ended: uint32(pause.Ended)}, nil
}

// ApplyMembers implements sidecarpb.ClusterServer.
func (m *Member) ApplyMembers(ctx context.Context, req *sidecarpb.ApplyMembersRequest) (*sidecarpb.ApplyMembersReply, error) {
	s, err := m.running(req.ClusterId)
	if err != nil {
		return nil, err
	}
	changes, err := s.ApplyMembers(ctx, req.DryRun)
	if err != nil {
		return nil, status.Error(codes.FailedPrecondition, err.Error())
	}
	return &sidecarpb.ApplyMembersReply{Changes: changes}, nil
}

// Base implements sidecarpb.ClusterServer.
func (m *Member) Base(_ context.Context, req *sidecarpb.BaseRequest) (*sidecarpb.BaseReply, error) {
	s, err := m.running(req.ClusterId)
	if err != nil {
		return nil, err
	}
	base, err := s.LowestBase()
	if err != nil {
		return nil, status.Error(codes.Unavailable, err.Error())
	}
	return &sidecarpb.BaseReply{Base: paxosgroup.EncodeBase(base)}, nil
}
