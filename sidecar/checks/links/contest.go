package links

import (
	"context"
	"slices"
	"time"

	"quorate/paxosgroup"
	"quorate/sidecar/checks/links/linkspb"
	"quorate/sidecar/status/fanout"
)

const (
	// betterBy is far more than the factor of three by which lossy links of one kind differ from run to run.
	betterBy = 10
	// ballastMargin lets a better region win although the leader's rate has risen a little.
	ballastMargin = 1.5
	// answerWithin leaves time for a question and its answer to cross a link that is full.
	answerWithin = tryFor + time.Second
)

// Outpacing holds one round of a contest, and returns the regions that have carried ten times as much to a quorum as this
// leader. rate is that of its entries.
func Outpacing(ctx context.Context, peers Peers, st paxosgroup.Status, rate float64, round Round) []string {
	own := st.Membership.RegionOf(st.ID)
	var voters, entrants []string // the others must do without this region, so it is no target
	for _, m := range st.Membership.Members {
		if m.ID != st.ID && st.Membership.Votes(m.ID) {
			if voters = append(voters, m.Region); m.Kind == paxosgroup.Voter {
				entrants = append(entrants, m.Region)
			}
		}
	}
	if round == Final {
		entrants = append(entrants, own)
	}
	bytes := min(max(uint64(ballastMargin*betterBy*rate*tryFor.Seconds()), tryBytesMin), tryBytesMax)
	delivered := fanout.Ask(ctx, entrants, answerWithin, func(ctx context.Context, region string) (map[string]uint64, error) {
		request := &linkspb.TryRequest{Bytes: bytes, Targets: slices.DeleteFunc(slices.Clone(voters), func(r string) bool { return r == region })}
		if region == own {
			return try(ctx, peers, request).Delivered, nil
		}
		conn, err := peers.Conn(region)
		if err != nil {
			return nil, err
		}
		reply, err := linkspb.NewLinksClient(conn).Try(ctx, request)
		return reply.GetDelivered(), err
	}).ByRegion()
	leaders := uint64(rate * tryFor.Seconds())
	if round == Final {
		leaders = toQuorum(st.Membership, own, delivered[own])
	}
	return slices.DeleteFunc(entrants, func(region string) bool {
		return region == own || toQuorum(st.Membership, region, delivered[region]) <= betterBy*leaders
	})
}

// toQuorum returns the most bytes that a region has delivered to each of the others in some quorum.
func toQuorum(m paxosgroup.Membership, from string, delivered map[string]uint64) (most uint64) {
	for _, bytes := range delivered {
		if m.HasPhase2(func(id paxosgroup.ReplicaID) bool {
			return m.RegionOf(id) == from || delivered[m.RegionOf(id)] >= bytes
		}) {
			most = max(most, bytes)
		}
	}
	return most
}
