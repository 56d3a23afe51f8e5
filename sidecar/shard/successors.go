package shard

import (
	"context"
	"slices"
	"time"

	"quorate/paxosgroup"
	"quorate/sidecar/cluster"
	"quorate/sidecar/cluster/succession"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/health"
	"quorate/sidecar/status/liveness"
)

// This file gathers what package succession decides by. Nothing here waits for the monitor, except for the name of the
// preferred region: a leader also gives way when the goroutine that holds the monitor hangs.

// handicapsByName returns the handicaps of a region that the cluster record, the profiles and the comparison show.
func (set *Set) handicapsByName(region string) succession.Handicaps {
	return succession.Drained.If(set.cfg.Record().Drained(region)) | succession.Newer.If(set.Profiles().Newer(region)) |
		succession.Differs.If(set.risk.differs(region))
}

// OwnHandicaps returns those of this region.
func (set *Set) OwnHandicaps() succession.Handicaps {
	return set.handicapsByName(set.cfg.Region) | succession.AtRisk.If(set.risk.is())
}

// reportedHandicaps returns the handicaps that a region's answer shows. applied is what the region has applied by now.
func reportedHandicaps(r admin.RegionStatus, applied paxosgroup.Slot) succession.Handicaps {
	return succession.Resting.If(r.Liveness.GaveWay()) |
		succession.Slow.If(r.Liveness == liveness.Slow || r.Liveness == liveness.Recovering) |
		succession.AtRisk.If(r.Problems.Has(health.ServerAtRisk)) |
		succession.Behind.If(r.Lag > admin.TakeOverLagMax && applied < r.Chosen) |
		succession.Unable.If(r.Obstacle() != "")
}

// known returns a voter as the consensus group and its last answer show it. It asks no region.
func (tr *Transfers) known(voter paxosgroup.Successor) succession.Region {
	r := succession.Region{Name: voter.Region, ID: voter.ID, Applied: voter.Applied, Handicaps: tr.shard.set.handicapsByName(voter.Region)}
	if answer := tr.shard.others.Heard(voter.Region); answer.ReplicaID == voter.ID { // else it has not answered yet
		r.Handicaps |= reportedHandicaps(answer, voter.Applied)
	}
	return r
}

// rank is the paxosgroup.Ranking of the shard's group. So every resignation comes here, also one that the runner decides.
func (tr *Transfers) rank(possible []paxosgroup.Successor) paxosgroup.ReplicaID {
	others := make([]succession.Region, len(possible))
	for i, voter := range possible {
		others[i] = tr.known(voter)
	}
	if d := succession.Decide(succession.Failure, tr.shard.set.OwnHandicaps(), others); len(d.Successors) > 0 {
		return d.Successors[0].ID
	}
	return 0
}

// decide returns whether this leader gives way, and to which of the voters among some members. It asks no region.
func (tr *Transfers) decide(cause succession.Cause, among paxosgroup.Membership) succession.Decision {
	s := tr.shard
	st, preferred := s.group.Status(), s.Preferred()
	heard := answering(st.Peers, s.set.now(), s.group.LeaseDuration())
	var others []succession.Region
	for _, m := range among.Members {
		if m.Kind != paxosgroup.Voter || m.ID == st.ID {
			continue
		}
		r := succession.Region{Name: m.Region, ID: m.ID, Handicaps: succession.Silent}
		if i := slices.IndexFunc(heard, func(p paxosgroup.PeerStatus) bool { return p.ID == m.ID }); i >= 0 {
			r = tr.known(paxosgroup.Successor{ID: m.ID, Region: m.Region, Applied: heard[i].Applied})
		}
		r.Preferred = m.Region == preferred
		others = append(others, r)
	}
	return succession.Decide(cause, s.set.OwnHandicaps(), others)
}

// answering returns the peers that were heard within a second of the last one. The status of a group
// at rest is renewed only with its lease, so it may be that old.
func answering(peers []paxosgroup.PeerStatus, now paxosgroup.Instant, lease time.Duration) []paxosgroup.PeerStatus {
	last := now.Add(-lease)
	for _, p := range peers {
		last = max(last, p.LastHeard)
	}
	return slices.DeleteFunc(slices.Clone(peers), func(p paxosgroup.PeerStatus) bool { return last.Sub(p.LastHeard) > time.Second })
}

// askVoters asks the other voters with a database for their state.
func (tr *Transfers) askVoters(ctx context.Context) []admin.RegionStatus {
	s := tr.shard
	all := s.others.Status(ctx, admin.RegionStatus{Name: s.cfg.Region}, s.set.clusterID, s.group.Status().Membership, true).Regions
	return slices.DeleteFunc(all, func(r admin.RegionStatus) bool {
		return r.Name == s.cfg.Region || r.Kind != cluster.MemberKind(paxosgroup.Voter)
	})
}

// answered returns a voter as a new answer shows it.
func (set *Set) answered(r admin.RegionStatus) succession.Region {
	handicaps := set.handicapsByName(r.Name) | reportedHandicaps(r, r.Applied) | succession.Silent.If(!r.Reachable)
	return succession.Region{Name: r.Name, ID: r.ReplicaID, Applied: r.Applied, Handicaps: handicaps}
}

// objection says why a region's new answer rules it out as a successor; "" if it does not. An earlier answer may have
// hidden that: a region that is still stalled does not say that it gave way.
func (set *Set) objection(cause succession.Cause, r admin.RegionStatus) string {
	if d := succession.Decide(cause, set.OwnHandicaps(), []succession.Region{set.answered(r)}); len(d.PassedOver) > 0 {
		return d.Objections()
	}
	return ""
}

// AskVoters asks the other voters with a database what speaks against them as leaders.
func (tr *Transfers) AskVoters(ctx context.Context) (others []succession.Region) {
	for _, r := range tr.askVoters(ctx) {
		others = append(others, tr.shard.set.answered(r))
	}
	return others
}

// askRivals is AskVoters for a region that was elected. Only a healthy follower could take writes before it.
func (tr *Transfers) askRivals(ctx context.Context, preferred string) (others []succession.Region) {
	for _, r := range tr.askVoters(ctx) {
		rival := tr.shard.set.answered(r)
		rival.Preferred = r.Name == preferred
		rival.Handicaps |= succession.Unable.If(unready(r) != "")
		others = append(others, rival)
	}
	return others
}
