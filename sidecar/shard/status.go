package shard

import (
	"context"
	"fmt"
	"time"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/sidecar/cluster"
	"quorate/sidecar/host/config"
	"quorate/sidecar/status/admin"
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
	var known admin.RegionStatus // by others than the shard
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
	} else if s.IsMain() { // which answers for the whole region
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
