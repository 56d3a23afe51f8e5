package cluster

import (
	"cmp"
	"fmt"
	"slices"

	"quorate/paxosgroup"
	"quorate/sidecar/host/config"
)

// kindOf converts a region's configured kind. For the group a gateway is a learner: only the
// configuration tells the two apart.
func kindOf(kind string) paxosgroup.MemberKind {
	switch kind {
	case config.KindWitness:
		return paxosgroup.Witness
	case config.KindLearner, config.KindGateway:
		return paxosgroup.Learner
	}
	return paxosgroup.Voter
}

// firstMembership returns the membership of a cluster created with the configuration.
func firstMembership(cfg *config.Config) paxosgroup.Membership {
	m := paxosgroup.Membership{Phase1: cfg.Consensus.Phase1Quorum, Phase2: cfg.Consensus.Phase2Quorum}
	for i, r := range cfg.Regions {
		m.Members = append(m.Members, paxosgroup.Member{ID: paxosgroup.ReplicaID(i + 1), Region: r.Name, Kind: kindOf(r.Kind)})
	}
	m.NextID = paxosgroup.ReplicaID(len(cfg.Regions) + 1)
	return m
}

// DatabasesOf counts the voters that have a database.
func DatabasesOf(m paxosgroup.Membership) int {
	n := 0
	for _, member := range m.Members {
		if member.Kind == paxosgroup.Voter {
			n++
		}
	}
	return n
}

// Durability returns how many regions can be lost for good without losing an
// acknowledged commit.
func Durability(m paxosgroup.Membership) int {
	phase1, phase2 := m.Quorums()
	return config.Durability(m.Voters(), DatabasesOf(m), phase1, phase2)
}

// Configured returns a region as it is in force.
func Configured(cfg *config.Config, region string) (config.Region, bool) {
	return cfg.Current().Listed(region)
}

// WantedMembership returns the membership that results from applying the configuration
// to the current one, and describes the differences. It adds no region, because a new
// one joins when its sidecar starts, and does not touch a region whose new replica is
// catching up.
func WantedMembership(cfg *config.Config, now paxosgroup.Membership) (next paxosgroup.Membership, changes []string) {
	cfg, next = cfg.Current(), now
	next.Members = nil
	of := map[string]int{}
	for _, member := range now.Members {
		of[member.Region]++
	}
	for _, member := range now.Members {
		r, listed := Configured(cfg, member.Region)
		if !listed {
			changes = append(changes, fmt.Sprintf("region %s is removed", member.Region))
			continue
		}
		if kind := kindOf(r.Kind); kind != member.Kind && of[member.Region] == 1 {
			changes = append(changes, fmt.Sprintf("region %s changes from %s to %s", member.Region, MemberKind(member.Kind), cmp.Or(r.Kind, MemberKind(kind))))
			member.Kind = kind
		}
		next.Members = append(next.Members, member)
	}
	next.Phase1, next.Phase2 = cfg.Consensus.Phase1Quorum, cfg.Consensus.Phase2Quorum
	was1, was2 := now.Quorums()
	if phase1, phase2 := next.Quorums(); phase1 != was1 || phase2 != was2 {
		changes = append(changes, fmt.Sprintf("quorums change from %d and %d to %d and %d", was1, was2, phase1, phase2))
	}
	return next, changes
}

// Admitted returns the membership in which a learner gets its vote: as the successor of
// its region's old replica, or else as the configuration says. It returns false if the
// replica stays a learner.
func Admitted(cfg *config.Config, now paxosgroup.Membership, id paxosgroup.ReplicaID) (paxosgroup.Membership, bool) {
	learner, ok := now.Member(id)
	if !ok || learner.Kind != paxosgroup.Learner {
		return now, false
	}
	if record, _ := config.DecodeRecord(now.Record); record != nil { // the directory may be a step behind
		cfg = cfg.With(record)
	}
	r, _ := Configured(cfg, learner.Region)
	kind := kindOf(r.Kind)
	m := now
	m.Members = nil
	for _, member := range now.Members {
		switch {
		case member.ID == id:
		case member.Region == learner.Region:
			kind = member.Kind
		default:
			m.Members = append(m.Members, member)
		}
	}
	if kind == paxosgroup.Learner {
		return now, false
	}
	learner.Kind = kind
	m.Members = append(m.Members, learner)
	if m.Validate() != nil { // one voter more than the current quorums allow
		m.Phase1, m.Phase2 = cfg.Consensus.Phase1Quorum, cfg.Consensus.Phase2Quorum
	}
	return m, true
}

// Joining returns a region that gets its vote by itself, see Admitted, as soon as it has caught
// up; "" if there is none.
func Joining(cfg *config.Config, now paxosgroup.Membership) string {
	for _, member := range now.Members {
		r, listed := Configured(cfg, member.Region)
		if listed && member.Kind == paxosgroup.Learner && kindOf(r.Kind) != paxosgroup.Learner {
			return member.Region
		}
	}
	return ""
}

// Replaces returns the voting member whose place a learner is to take: an earlier replica of
// its region, which has lost its disk.
func Replaces(m paxosgroup.Configuration, learner paxosgroup.Member) (paxosgroup.Member, bool) {
	i := slices.IndexFunc(m.Members, func(x paxosgroup.Member) bool {
		return x.Region == learner.Region && x.ID != learner.ID && x.Kind != paxosgroup.Learner
	})
	if i < 0 || learner.Kind != paxosgroup.Learner {
		return paxosgroup.Member{}, false
	}
	return m.Members[i], true
}

// Beside returns the membership that the group of a shard beside main should have: that of
// main. Only where a region's replica is being replaced, the shard's group is ahead: it
// counts the new replica as soon as that has caught up there, and main's does so when all
// others do. Otherwise main would call a region whole whose lost disk another group still
// counts on.
func Beside(main, own paxosgroup.Membership, caughtUp func(paxosgroup.ReplicaID) bool) paxosgroup.Membership {
	next := main
	next.Epoch, next.Record = own.Epoch, ""
	next.Members, next.Outgoing, next.NextID = nil, nil, max(main.NextID, own.NextID)
	replaced := map[paxosgroup.ReplicaID]bool{} // of main's members
	for _, learner := range main.Members {
		old, ok := Replaces(main.Incoming(), learner)
		if !ok {
			continue
		}
		replaced[old.ID], replaced[learner.ID] = true, true
		counted := old
		for _, m := range own.Members {
			if m.Region == old.Region && m.Kind != paxosgroup.Learner {
				counted.ID = m.ID
			}
		}
		if counted.ID == learner.ID || caughtUp(learner.ID) {
			next.Members = append(next.Members, paxosgroup.Member{ID: learner.ID, Region: learner.Region, Kind: old.Kind})
		} else {
			next.Members = append(next.Members, counted, learner)
		}
	}
	for _, m := range main.Members {
		if !replaced[m.ID] {
			next.Members = append(next.Members, m)
		}
	}
	slices.SortFunc(next.Members, func(a, b paxosgroup.Member) int { return cmp.Compare(a.ID, b.ID) })
	return next
}

// IsGateway reports whether a member is a gateway. One that still has a vote is none.
func IsGateway(cfg *config.Config, m paxosgroup.Member) bool {
	return m.Kind == paxosgroup.Learner && cfg.ListsGateway(m.Region)
}

// OwnIsGateway reports whether this region is a member, and all its replicas are gateways. Its file alone
// does not tell, because a witness keeps its vote if its file calls it a gateway.
func OwnIsGateway(cfg *config.Config, m paxosgroup.Membership) bool {
	own := slices.DeleteFunc(slices.Clone(m.All()), func(x paxosgroup.Member) bool { return x.Region != cfg.Region })
	return len(own) > 0 && !slices.ContainsFunc(own, func(x paxosgroup.Member) bool { return m.Votes(x.ID) || !IsGateway(cfg, x) })
}

// MemberKind names a kind that the group knows.
func MemberKind(k paxosgroup.MemberKind) string {
	switch k {
	case paxosgroup.Voter:
		return "voter"
	case paxosgroup.Witness:
		return "witness"
	case paxosgroup.Learner:
		return "learner"
	}
	return "unknown"
}

// PeerAddresses returns the addresses of the replicas. An old replica has none if its
// region has a newer one: the old one has lost its disk, and its successor uses the
// address.
func PeerAddresses(cfg *config.Config, members paxosgroup.Membership, contacts []paxosgroup.Member) map[paxosgroup.ReplicaID]string {
	peers := map[paxosgroup.ReplicaID]string{}
	for _, m := range contacts {
		_, is := members.Member(m.ID)
		succeeded := !is && slices.ContainsFunc(members.All(), func(x paxosgroup.Member) bool { return x.Region == m.Region && x.ID > m.ID })
		r, configured := Configured(cfg, m.Region)
		if configured && !succeeded && m.Region != cfg.Region {
			peers[m.ID] = r.Peer
		}
	}
	return peers
}
