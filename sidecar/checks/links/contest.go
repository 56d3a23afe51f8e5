package links

import (
	"context"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/paxosgroup"
	"quorate/sidecar/checks/links/linkspb"
	"quorate/sidecar/host/link"
	"quorate/sidecar/status/fanout"
)

const (
	// trickle is the rate, in bytes a second, below which a leader looks for a better one: 5 Mbit/s.
	trickle = 5e6 / 8
	// trickleWithoutBBR takes its place under other algorithms: 1 Mbit/s. A few lost packets slow a long transfer to some
	// Mbit/s there, while the short one of a contest can be ten times as fast on an equal link.
	trickleWithoutBBR = 1e6 / 8
	// betterBy is far more than the factor of three by which lossy links of one kind differ from run to run.
	betterBy = 10

	tryFor      = 2 * time.Second
	tryBytesMin = 512 << 10
	tryBytesMax = uint64(betterBy * trickle * (tryFor / time.Second))
	// answerWithin leaves time for a question and its answer to cross a link that is full.
	answerWithin = tryFor + 2*time.Second
	// heardWithin tells a follower that has nothing to receive from one that is gone.
	heardWithin = time.Second
)

// Peers are the other regions.
type Peers interface {
	Conn(region string) (*grpc.ClientConn, error)
	Link(region string) link.State
}

// Backlog says whether the commits of a leader wait for its links.
type Backlog struct {
	Moves bool    // they do, and entries are arriving in a quorum
	Rate  float64 // they have done so for seconds, and the fastest of these links takes so many bytes a second; else 0

	withoutBBR bool // one of these links has another algorithm
}

// Trickles reports whether the leader should look for a better one.
func (b Backlog) Trickles() bool {
	return b.Rate > 0 && b.Rate < trickle && (!b.withoutBBR || b.Rate < trickleWithoutBBR)
}

// BacklogOf returns the backlog of a group that this region leads.
func BacklogOf(st paxosgroup.Status, linkTo func(region string) link.State) (b Backlog) {
	var newest paxosgroup.Instant
	for _, p := range st.Peers {
		newest = max(newest, p.LastHeard)
	}
	answering := map[paxosgroup.ReplicaID]link.State{st.ID: {}}
	for _, p := range st.Peers {
		if newest.Sub(p.LastHeard) < heardWithin && st.Membership.Votes(p.ID) {
			answering[p.ID] = linkTo(st.Membership.RegionOf(p.ID))
		}
	}
	quorumOf := func(counts func(link.State) bool) bool {
		return st.Membership.HasPhase2(func(id paxosgroup.ReplicaID) bool {
			s, answers := answering[id]
			return answers && counts(s)
		})
	}
	if !quorumOf(func(link.State) bool { return true }) {
		return b
	}
	b.Moves = !quorumOf(func(s link.State) bool { return !s.EntriesWait })
	if !quorumOf(func(s link.State) bool { return s.EntriesRate == 0 }) {
		for _, s := range answering {
			b.Rate = max(b.Rate, s.EntriesRate)
			b.withoutBBR = b.withoutBBR || s.Algorithm != "" && s.Algorithm != link.BBR
		}
	}
	return b
}

// Outpacing returns the regions that reach a quorum, without this leader, much faster than at a rate.
func Outpacing(ctx context.Context, peers Peers, st paxosgroup.Status, rate float64) (regions []string) {
	var voters, candidates []string
	for _, m := range st.Membership.Members {
		if m.ID != st.ID && st.Membership.Votes(m.ID) {
			if voters = append(voters, m.Region); m.Kind == paxosgroup.Voter {
				candidates = append(candidates, m.Region)
			}
		}
	}
	bytes := min(max(uint64(betterBy*rate*tryFor.Seconds()), tryBytesMin), tryBytesMax)
	replies := fanout.Ask(ctx, candidates, answerWithin, func(ctx context.Context, region string) (*linkspb.TryReply, error) {
		conn, err := peers.Conn(region)
		if err != nil {
			return nil, err
		}
		targets := slices.DeleteFunc(slices.Clone(voters), func(r string) bool { return r == region })
		return linkspb.NewLinksClient(conn).Try(ctx, &linkspb.TryRequest{Bytes: bytes, Targets: targets})
	}).ByRegion()
	for _, region := range candidates {
		reached := append(replies[region].GetReached(), region)
		if replies[region] != nil && st.Membership.HasPhase2(func(id paxosgroup.ReplicaID) bool { return slices.Contains(reached, st.Membership.RegionOf(id)) }) {
			regions = append(regions, region)
		}
	}
	return regions
}

// Register lets leaders have this region try its links.
func Register(server grpc.ServiceRegistrar, peers Peers) {
	linkspb.RegisterLinksServer(server, &service{peers: peers})
}

type service struct {
	linkspb.UnimplementedLinksServer
	peers  Peers
	trying sync.Mutex
}

// Try implements linkspb.LinksServer.
func (s *service) Try(ctx context.Context, r *linkspb.TryRequest) (*linkspb.TryReply, error) {
	if !s.trying.TryLock() {
		return nil, status.Error(codes.ResourceExhausted, "this region is trying its links already")
	}
	defer s.trying.Unlock()
	ballast := &linkspb.Ballast{Bytes: make([]byte, min(r.Bytes, tryBytesMax))} // these connections are not compressed
	targets := slices.Compact(slices.Sorted(slices.Values(r.Targets)))
	reached := fanout.Ask(ctx, targets, tryFor, func(ctx context.Context, region string) (string, error) {
		conn, err := s.peers.Conn(region)
		if err == nil {
			_, err = linkspb.NewLinksClient(conn).Absorb(ctx, ballast)
		}
		return region, err
	})
	return &linkspb.TryReply{Reached: reached.NearestFirst()}, nil
}

// Absorb implements linkspb.LinksServer.
func (*service) Absorb(context.Context, *linkspb.Ballast) (*linkspb.Absorbed, error) {
	return &linkspb.Absorbed{}, nil
}
