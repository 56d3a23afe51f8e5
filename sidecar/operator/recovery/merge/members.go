package merge

import (
	"cmp"
	"slices"

	"quorate/paxosgroup"
)

// Newest returns the newest membership of a group that any holder knows to be chosen.
func Newest(g paxosgroup.GroupID, holders []Holder) (newest paxosgroup.Membership) {
	for _, h := range holders {
		if m := h.log(g).Membership; len(newest.Members) == 0 || m.Epoch > newest.Epoch {
			newest = m
		}
	}
	return newest
}

// KnownBelow bounds the ids of the replicas that a plan knows. It goes by main's members alone, because another shard's
// log may have heard of a later replica and not of an earlier one.
func KnownBelow(holders []Holder) paxosgroup.ReplicaID { return Newest(Main, holders).NextID }

// Members returns the new membership of main's group, with majorities as quorums. Each survivor is
// given as Witness if it is one, and else as Learner. One that had a vote keeps it. If no
// database that is kept would have one, they all get it.
func (p *Plan) Members(holders []Holder, survivors []paxosgroup.Member) paxosgroup.Membership {
	old := Newest(Main, holders)
	m := paxosgroup.Membership{Record: old.Record, Members: slices.Clone(survivors)}
	p.follow(&m, holders)
	slices.SortFunc(m.Members, func(a, b paxosgroup.Member) int { return cmp.Compare(a.ID, b.ID) })
	leads := false
	for i, x := range m.Members {
		m.NextID = max(m.NextID, x.ID+1)
		if x.Kind != paxosgroup.Witness && old.Votes(x.ID) {
			m.Members[i].Kind = paxosgroup.Voter
			leads = leads || slices.Contains(p.Databases, x.Region)
		}
	}
	for i, x := range m.Members {
		if !leads && slices.Contains(p.Databases, x.Region) {
			m.Members[i].Kind = paxosgroup.Voter
		}
	}
	return m
}

// SameMembers is Members for a recovery that gives up no region. A change that was being made counts as complete.
func (p *Plan) SameMembers(holders []Holder) paxosgroup.Membership {
	m := Newest(Main, holders)
	m.Outgoing = nil
	p.follow(&m, holders)
	return m
}

// follow numbers a membership after those of all groups.
func (p *Plan) follow(m *paxosgroup.Membership, holders []Holder) {
	for _, s := range p.Shards {
		newest := Newest(s.Group, holders)
		m.Epoch, m.NextID = max(m.Epoch, newest.Epoch+1), max(m.NextID, newest.NextID)
	}
}
