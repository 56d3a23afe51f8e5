package cluster

import (
	"context"
	"slices"

	"quorate/paxosgroup"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/fanout"
)

// rollCall has the answers of the other regions about all groups, by which a change of the members counts its quorums.
type rollCall struct {
	own    paxosgroup.Member
	main   fanout.Answers[admin.RegionStatus]
	beside fanout.Answers[[]admin.RegionStatus]
}

// callRoll asks about the groups, of which main's is the first.
func (r *Records) callRoll(ctx context.Context, groups []ShardGroup) *rollCall {
	c := r.members
	var beside []*Regions
	for _, g := range groups[1:] {
		beside = append(beside, g.Peers)
	}
	return &rollCall{
		own:  paxosgroup.Member{ID: c.main.Group.Status().ID, Region: c.cfg.Region},
		main: c.main.Peers.AskEach(ctx, c.cfg.Others(), c.clusterID), beside: AskAll(ctx, c.clusterID, beside),
	}
}

// again asks the regions that were silent once more.
func (c *rollCall) again(ctx context.Context) {
	c.main, c.beside = c.main.Again(ctx), c.beside.Again(ctx)
}

// answersIn returns the test whether a member has answered in the group with this index, also to a later question.
func (c *rollCall) answersIn(group int) func(paxosgroup.Member) bool {
	return func(m paxosgroup.Member) bool {
		if m.Region == c.own.Region {
			return m.ID == c.own.ID
		}
		is := func(s admin.RegionStatus) bool { return s.Name == m.Region && s.Reachable && s.ReplicaID == m.ID }
		if group == 0 {
			return slices.ContainsFunc(c.main.Values(), is)
		}
		return slices.ContainsFunc(c.beside.Values(), func(states []admin.RegionStatus) bool { return is(states[group-1]) })
	}
}
