package links

import (
	"time"

	"quorate/paxosgroup"
	"quorate/sidecar/host/link"
)

const (
	// trickle is the rate, in bytes a second, below which a leader looks for a better one: 5 Mbit/s.
	trickle = 5e6 / 8
	// trickleWithoutBBR takes its place under other algorithms: 1 Mbit/s. A few lost packets slow a long transfer to some
	// Mbit/s there, while the short one of a contest can be ten times as fast on an equal link.
	trickleWithoutBBR = 1e6 / 8
	// heardWithin tells a follower that has nothing to receive from one that is gone.
	heardWithin = time.Second
)

// Backlog says whether the commits of a leader wait for its links.
type Backlog struct {
	Moves bool      // they do, and entries are arriving in a quorum
	Rate  float64   // they have done so for seconds, and the fastest of these links takes so many bytes a second; else 0
	Since time.Time // with Rate: when the last of these links was first seen to hold them up in these seconds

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
			if s.EntriesSince.After(b.Since) {
				b.Since = s.EntriesSince
			}
			b.withoutBBR = b.withoutBBR || s.Algorithm != "" && s.Algorithm != link.BBR
		}
	}
	return b
}
